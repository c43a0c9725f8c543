"""Execution of decided actions, with the clients it needs: HTTP for the Kubernetes API and gRPC for the members."""
