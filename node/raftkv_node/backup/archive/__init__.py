"""The archive: snapshots of a cluster and all log entries since, in a directory or bucket.

    archive.json        the cluster that the archive belongs to
    owner.json          that cluster's namespace and name
    base/               snapshots of the store, each with its anchor
    log/                committed entries in segments, named by their indexes
    complete.json       the latest time at which an idle cluster had no newer entry
    drill.json          the results of the restore drill

`catalogue` derives the restorable ranges from the file names. `archiver` writes the archive and `replay` restores a
state from it. Both use `continuity` to keep two histories apart. docs/formats/archive.md describes the bytes.
"""
