"""The client with which commands reach a running etcd or RaftKV cluster.

`flags` defines the connection flags, and `connection` validates them. `client` makes authenticated calls with endpoint
failover, and `failures` decides which errors it retries. `streams` detects a stalled response stream, and `fence` makes
a cluster reject writes. `tls_files` reads renewed certificates.
"""
