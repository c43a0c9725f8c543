"""The RaftKV playground: Kubernetes' control plane, and kubelets that run pods as processes, in one process tree."""
