"""Builds plain Kubernetes objects from a spec and a cluster identity. All builders are pure and perform no I/O."""
