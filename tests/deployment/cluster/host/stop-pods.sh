#!/bin/sh
# Stops a worker's containers as an operating system's shutdown does: one SIGTERM each, and a grace period.
# The caller then kills the host, which also kills any container that has ignored the signal.
set -eu
export CONTAINERD_NAMESPACE=k8s.io
deadline=$(($(date +%s) + $1))

# A kubelet that exited would be restarted, and would then restart the containers.
kill -STOP "$(cat /run/kubelet.pid)"
sleep 2 # containerd completes the starts that the kubelet has already requested

signalled=
while [ "$(date +%s)" -lt "$deadline" ]; do
  tasks=$(ctr tasks list)
  containers=$(ctr containers list --quiet 'labels."io.cri-containerd.kind"==container')
  running=
  for container in $containers; do
    echo "$tasks" | grep -q "^$container .*RUNNING" || continue
    running="$running $container"
    case $signalled in *"$container"*) continue ;; esac
    ctr tasks kill --signal SIGTERM "$container" || true # it may have exited meanwhile
    signalled="$signalled $container"
  done
  [ -n "$running" ] || exit 0
  sleep 0.5
done
echo "containers that ignored SIGTERM:$running"
