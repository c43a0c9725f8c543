"""Watches: delivers applied changes to clients, independent of the transport.

`hub` is the entry point and states the guarantees. It uses `watchers`, `codec` and `interval_map`. `catch_up` and
`resync_job` serve unsynced watchers from history. `large_revision` and `large_revision_sender` send a revision that is
too large to buffer.
"""
