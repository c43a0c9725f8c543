"""The client with which commands reach a running etcd or RaftKV cluster.

`flags` defines the connection flags, `client` makes authenticated calls with endpoint failover, `streams` detects a
stalled response stream, and `fence` makes a cluster reject writes.
"""
