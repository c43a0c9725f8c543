"""Reads that a worker runs at a fixed revision. `Store` starts them on the event loop thread.

`cold` reads keys, ranges, read-only transactions and the responses to writes. `range_stream` reads a range in pieces.
`hash_kv` computes checksums, and `usage` the storage per prefix. `cached_txn` spares a small transaction the worker.
"""
