# Example /etc/raftkv/raftkv.yaml for the first of three members. The keys are etcd's (see docs/reference/flags.md). On
# the other members, change the name and the addresses.
name: n1
data-dir: /var/lib/raftkv/data
listen-client-urls: https://10.0.0.1:2379,https://127.0.0.1:2379
advertise-client-urls: https://10.0.0.1:2379
listen-peer-urls: https://10.0.0.1:2380
initial-advertise-peer-urls: https://10.0.0.1:2380
initial-cluster: n1=https://10.0.0.1:2380,n2=https://10.0.0.2:2380,n3=https://10.0.0.3:2380
listen-metrics-urls: http://127.0.0.1:2381

client-transport-security:
  cert-file: /etc/kubernetes/pki/etcd/server.crt
  key-file: /etc/kubernetes/pki/etcd/server.key
  client-cert-auth: true
  trusted-ca-file: /etc/kubernetes/pki/etcd/ca.crt
peer-transport-security:
  cert-file: /etc/kubernetes/pki/etcd/peer.crt
  key-file: /etc/kubernetes/pki/etcd/peer.key
  client-cert-auth: true
  trusted-ca-file: /etc/kubernetes/pki/etcd/ca.crt

# kubeadm sets the same value for etcd. The API server's watch caches get a progress notification every 5 seconds.
watch-progress-notify-interval: 5s
# The API server compacts the history itself, but cannot do so once the database is full.
auto-compaction-retention: 15m
auto-compaction-when-full: true
quota-backend-bytes: 8589934592
