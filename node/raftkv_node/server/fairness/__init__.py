"""Shares a saturated member between its clients by the cost of their requests.

A client is a user, or a connection if the call has no user. Clients compete for three resources, and each has a
`FairQueue`: log entries (`writes.py`), the event loop's time for reads (`services/reads.py`), and worker threads
(`jobs.py`). Raft messages, keep-alives, health checks and the member's own jobs pass through none of these queues.

`queues.py`, `write_load.py` and `rate_limits.py` hold the policy, and have no clock and no I/O. Decision 12 in
docs/decisions explains the design.
"""
