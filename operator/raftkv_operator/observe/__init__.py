"""Builds a cluster's typed observed state from Kubernetes objects and from the state that its members report."""
