"""Clients with which commands reach a running etcd or RaftKV cluster.

`flags` defines the connection flags. `client` makes calls with endpoint failover, `credentials` authenticates them,
`target` describes a fixed set of endpoints, and `fence` makes a cluster reject writes.
"""
