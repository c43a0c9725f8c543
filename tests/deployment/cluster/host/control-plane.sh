#!/bin/sh
# The control plane: etcd, Kubernetes' three servers, DNS and the volume provisioner. It runs no pods.
# It runs kube-proxy, so that the tests can reach Services from its network namespace.
. /opt/host/common.sh

if [ ! -e $CONFIG/admin.conf ]; then
  for certificate in apiserver apiserver-kubelet-client sa; do
    kubeadm init phase certs $certificate --config /run/kubeadm.yaml
  done
  kubeconfig admin system:masters >$CONFIG/admin.new
  mv $CONFIG/admin.new $CONFIG/admin.conf
fi
kubeconfig system:kube-controller-manager >/run/controller-manager.conf
kubeconfig system:kube-scheduler >/run/scheduler.conf

daemon etcd etcd --data-dir /var/lib/etcd/cluster --unsafe-no-fsync --log-level warn \
  --listen-client-urls http://127.0.0.1:12379 --advertise-client-urls http://127.0.0.1:12379 \
  --listen-peer-urls http://127.0.0.1:12380
daemon kube-apiserver kube-apiserver --etcd-servers http://127.0.0.1:12379 --advertise-address "$ADDRESS" \
  --service-cluster-ip-range "$SERVICES" --allow-privileged \
  --authorization-mode Node,RBAC --enable-admission-plugins NodeRestriction \
  --client-ca-file $PKI/ca.crt --tls-cert-file $PKI/apiserver.crt --tls-private-key-file $PKI/apiserver.key \
  --kubelet-client-certificate $PKI/apiserver-kubelet-client.crt \
  --kubelet-client-key $PKI/apiserver-kubelet-client.key --kubelet-preferred-address-types InternalIP \
  --service-account-issuer https://kubernetes.default.svc.cluster.local \
  --service-account-key-file $PKI/sa.pub --service-account-signing-key-file $PKI/sa.key
daemon kube-controller-manager kube-controller-manager --kubeconfig /run/controller-manager.conf \
  --leader-elect=false --secure-port 0 --use-service-account-credentials \
  --root-ca-file $PKI/ca.crt --service-account-private-key-file $PKI/sa.key
daemon kube-scheduler kube-scheduler --kubeconfig /run/scheduler.conf --leader-elect=false --secure-port 0

# Answers are cached for 30 seconds, as on most distributions. Without `forward`, no query leaves the cluster.
cat >/run/Corefile <<END
.:53 {
  bind $ADDRESS
  errors
  kubernetes cluster.local in-addr.arpa {
    kubeconfig $CONFIG/admin.conf
    ttl 30
  }
  cache 30
}
END
daemon coredns coredns -conf /run/Corefile
daemon provisioner python3 -B /opt/host/provisioner.py
# kube-proxy waits for a Node object, and this host has none.
start_kube_proxy node-1
wait
