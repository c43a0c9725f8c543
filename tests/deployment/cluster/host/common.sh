# Sourced by control-plane.sh and worker.sh, which are the first processes of the hosts' containers.
# ../hosts.py sets CONTROL_PLANE, ADDRESS, SUBNET, SERVICES and POD_ROUTES.
set -eu
export PATH=/opt/kubernetes:/opt/coredns:$PATH
CONFIG=/etc/kubernetes
PKI=$CONFIG/pki

# Runs a daemon in the background and restarts it when it exits, as an init system would.
daemon() {
  name=$1
  shift
  while :; do
    "$@" >>"/var/log/$name.log" 2>&1 &
    echo $! >"/run/$name.pid"
    wait $! || true
    sleep 1
  done &
}

# kubeconfig USER [GROUP]: prints a kubeconfig with a new client certificate.
kubeconfig() {
  kubeadm kubeconfig user --config /run/kubeadm.yaml --client-name "$1" ${2:+--org "$2"}
}

if [ -n "$(ip route show default)" ]; then
  ip route del default
fi
# Docker's own resolver would forward queries out of the network.
echo "nameserver $CONTROL_PLANE" >/etc/resolv.conf
ip route add "$SERVICES" dev eth0
for route in $POD_ROUTES; do
  [ "${route#*=}" = "$ADDRESS" ] || ip route add "${route%=*}" via "${route#*=}"
done

cat >/run/kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $CONTROL_PLANE}
nodeRegistration: {criSocket: "unix:///run/containerd/containerd.sock"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version --output short | sed 's/[-+].*//')
encryptionAlgorithm: ECDSA-P256
networking: {serviceSubnet: $SERVICES}
END

# start_kube_proxy NODE. The conntrack limits are machine-wide. With zeros, kube-proxy leaves them alone.
start_kube_proxy() {
  kubeconfig system:kube-proxy >/run/kube-proxy.conf
  cat >/run/kube-proxy.yaml <<END
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
clientConnection: {kubeconfig: /run/kube-proxy.conf}
bindAddress: $ADDRESS
mode: iptables
iptables: {localhostNodePorts: false}
oomScoreAdj: 0
conntrack: {maxPerCore: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}
END
  daemon kube-proxy kube-proxy --config /run/kube-proxy.yaml --hostname-override "$1"
}
