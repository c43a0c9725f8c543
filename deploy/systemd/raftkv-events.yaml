# Example /etc/raftkv/raftkv.yaml for the first of three members that store a Kubernetes cluster's Events and Leases.
# They run next to kubeadm's etcd on the control-plane hosts, with other ports and the same certificates. On the other
# hosts, change the name and the addresses. docs/events-and-leases.md describes the procedure.
name: n1
data-dir: /var/lib/raftkv/data
listen-client-urls: https://10.0.0.1:2479
advertise-client-urls: https://10.0.0.1:2479
listen-peer-urls: https://10.0.0.1:2480
initial-advertise-peer-urls: https://10.0.0.1:2480
initial-cluster: n1=https://10.0.0.1:2480,n2=https://10.0.0.2:2480,n3=https://10.0.0.3:2480
listen-metrics-urls: http://127.0.0.1:2481

# The API server uses one CA file and one client certificate for all of its stores.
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

watch-progress-notify-interval: 5s
# The API server compacts each of its stores, but cannot do so once a store is full.
auto-compaction-retention: 15m
auto-compaction-when-full: true
quota-backend-bytes: 8589934592

# To acknowledge writes from a log buffer in memory instead of waiting for the disk:
# adr-path: /run/raftkv
# adr-medium: memory
# minimum-durability: process
