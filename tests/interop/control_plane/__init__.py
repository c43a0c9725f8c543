"""`make kubernetes`: a real Kubernetes control plane that stores its data in RaftKV."""
