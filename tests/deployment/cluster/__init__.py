"""`make cluster` and `make e2e-cluster`: real Kubernetes in containers."""
