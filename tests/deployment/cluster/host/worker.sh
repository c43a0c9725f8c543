#!/bin/sh
# A worker: containerd, the kubelet and kube-proxy. ../hosts.py also sets PODS and ZONE.
. /opt/host/common.sh

# The kubelet manages every cgroup that it can see, so it must see only this container's.
if grep -qv ':/$' /proc/self/cgroup || grep -E ' - cgroup2? ' /proc/self/mountinfo | cut -d' ' -f4 | grep -qvx /; then
  echo "this container can see cgroups outside its own: it requires a private cgroup namespace" >&2
  exit 1
fi
for hierarchy in $(grep -E ' - cgroup2? ' /proc/self/mountinfo | cut -d' ' -f5); do
  mount -o remount,bind,rw "$hierarchy"
done
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
  # On cgroup v2, only a cgroup without processes can delegate its controllers.
  mkdir -p /sys/fs/cgroup/init
  for process in $(cat /sys/fs/cgroup/cgroup.procs); do
    echo "$process" >/sys/fs/cgroup/init/cgroup.procs 2>/dev/null || true
  done
  sed 's/[a-z_]\+/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
fi

# The kubelet would write these machine-wide sysctls. It reads files with the values that it expects instead.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
  kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  file=$(mktemp -p /run)
  echo "${setting#*=}" >"$file"
  mount --bind "$file" "/proc/sys/${setting%=*}"
done
ln -sf /dev/null /dev/kmsg
mount --make-rshared /

mkdir -p /etc/cni/net.d
cat >/etc/cni/net.d/10-pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": {
  "type": "host-local", "dataDir": "/var/lib/cni/addresses", "subnet": "$PODS",
  "routes": [{"dst": "$SUBNET"}, {"dst": "$SERVICES"}]}}]}
END
cat >/run/containerd.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "docker.io/library/raftkv-test-pause:latest"
  restrict_oom_score_adj = true
  disable_apparmor = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/opt/cni"
END
# With protectKernelDefaults the kubelet exits instead of changing a sysctl. The disk belongs to the machine, so its
# free space must not cause evictions or delete images. syncFrequency shortens the wait for changed Secrets.
cat >/run/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: $PKI/ca.crt}}
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
protectKernelDefaults: true
clusterDomain: cluster.local
clusterDNS: [$CONTROL_PLANE]
resolvConf: ""
evictionHard: {nodefs.available: 0%, nodefs.inodesFree: 0%, imagefs.available: 0%}
imageGCHighThresholdPercent: 100
syncFrequency: 15s
END

until [ -e $CONFIG/admin.conf ]; do sleep 0.2; done
kubeconfig "system:node:$(hostname)" system:nodes >/run/kubelet.conf
daemon containerd containerd --config /run/containerd.toml --log-level warn
daemon kubelet kubelet --config /run/kubelet.yaml --kubeconfig /run/kubelet.conf --node-ip "$ADDRESS" \
  --node-labels "topology.kubernetes.io/zone=$ZONE" --oom-score-adj 0
start_kube_proxy "$(hostname)"
wait
