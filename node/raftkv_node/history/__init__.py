"""`raftkv history`, `diff` and `revert`: clients that show and undo the changes of a key prefix.

`states` reads a prefix from a cluster or a backup in key order, and compares two such streams. `changes` lists the
revisions in between. `plan` stores a revert's writes, `checks` skips the unsafe ones, and `writer` sends the others.
Only etcd's API is used.

Data that grows with the number of keys is kept in SQLite files. Unlike LMDB, SQLite sorts keys of any length.
"""
