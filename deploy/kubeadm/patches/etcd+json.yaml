# kubeadm's static pod of etcd, with RaftKV in it: `patches.directory` of kubeadm's configuration names this folder.
# The flags stay as kubeadm writes them. It runs as root, as etcd does there, since certificates and data are root's.
- {op: replace, path: /spec/containers/0/image, value: "raftkv:0.3.0"}
- {op: replace, path: /spec/containers/0/command/0, value: /opt/raftkv/bin/raftkv}
- {op: add, path: /spec/containers/0/command/1, value: node}
- {op: add, path: /spec/containers/0/securityContext, value: {runAsUser: 0}}
