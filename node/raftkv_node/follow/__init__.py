"""`raftkv follow`: replicates an etcd or RaftKV cluster (the source) into a replica cluster, until a cutover.

The command is a client of both clusters. It opens a watch on all keys of the source, and then reads a snapshot
(`source`, `spool`). It sends the data to the replica cluster in requests called steps (`target`), which
`store/apply/replica_cluster.py` applies.

The command does not depend on any local state. It can be killed at any time, and resumes from the position that the
replica cluster reports (`replicator`). `cutover` ends the replication without losing a write. It compares both
clusters before the replica cluster accepts writes from clients. `promotion` ends it without the source, and
`lost_source` then waits for the source to return.
"""
