"""Applies log entries, with the same result on every member.

`state_machine` dispatches each command to `txn`, `compare_and_put`, `alarms` or `replica_cluster`, or to the `auth` and
`lease` packages. `prefetch` finds the records that an entry will read, so that a worker can load them first. `deferred`
leaves the large ranges of a response to a worker.
"""
