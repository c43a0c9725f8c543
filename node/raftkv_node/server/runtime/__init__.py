"""Utilities for all layers of the server: identity, logging, metrics, certificates, threads and file descriptors."""
