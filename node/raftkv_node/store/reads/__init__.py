"""Reads at a fixed revision, served from memory on the event loop or from the backend on a worker.

`reader` starts each read. Workers run `views` (ranges and read-only transactions), `cold_keys` (batches of single
keys), `range_stream` (ranges in pieces), `hash_kv` (checksums) and `usage` (storage per prefix).
"""
