"""`raftkv salvage`: builds a snapshot from everything in a damaged member's files that still verifies (D33).

The member's files are only read, and never through LMDB. `procedure` runs these steps:

1. `log` finds the valid entries in the segments and in the log buffer.
2. `commits` finds the database's commits, and verifies their leases, users and metadata.
3. `records` finds the records of a commit that match their checksums. `losses` determines what the others were.
4. `replay` applies the log to a scratch copy of that state, until an entry is missing or depends on lost data.
5. `accounts` keeps the cluster closed if users or roles were lost.

Each step adds its findings to the `report`. Memory grows with the number of records and entries, but not with values.
"""
