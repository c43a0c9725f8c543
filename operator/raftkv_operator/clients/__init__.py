"""Clients of the Kubernetes API (HTTP) and of the members' admin API (gRPC)."""
