# Patch that runs RaftKV in kubeadm's static etcd pod. Set `patches.directory` in the kubeadm configuration to this
# directory. The flags that kubeadm generates are unchanged. The container runs as root, as etcd does, because root owns
# the certificates and the data.
- {op: replace, path: /spec/containers/0/image, value: "raftkv:0.4.0"}
- {op: replace, path: /spec/containers/0/command/0, value: /opt/raftkv/bin/raftkv}
- {op: add, path: /spec/containers/0/command/1, value: node}
- {op: add, path: /spec/containers/0/securityContext, value: {runAsUser: 0}}
