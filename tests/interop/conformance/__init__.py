"""Comparisons with etcd and with Kubernetes."""
