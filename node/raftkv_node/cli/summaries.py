"""The one-line summaries of the subcommands, for ``--help``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

SUMMARIES: Final[Mapping[str, Mapping[str, str]]] = {
    "Get started with raftkv playground up --sample three-nodes": {
        "playground": "run a trial cluster on this machine, without Kubernetes or root"
    },
    "Run clusters": {
        "node": "run one member, with etcd's flags",
        "operator": "manage the RaftKVCluster objects of a Kubernetes cluster",
        "quota": "limit the keys and bytes under a prefix",
        "dispute": "keep one member's data when members differ, and discard the rest",
    },
    "Back up and migrate data": {
        "snapshot": "save, verify, restore and delete snapshots",
        "archive": "archive a cluster continuously for point-in-time restore",
        "salvage": "write a snapshot of a damaged member's intact data",
        "follow": "replicate a running cluster, to migrate from etcd or keep a replica",
    },
    "See and undo a change": {
        "history": "list the changes of a key or prefix",
        "diff": "compare a prefix between revisions, clusters and backups",
        "revert": "return a prefix of a running cluster to an earlier state",
    },
    "Inspect and measure": {
        "contents": "report usage by key prefix, user and watch",
        "bench": "benchmark any server of the etcd v3 API",
        "verify": "check a stopped member's data directory for damage",
        "identity": "show which cluster and member a data directory belongs to",
        "adr": "check a directory's durability level, and inspect or drain a log",
    },
    "About this command": {
        "completion": "print a shell completion script",
        "version": "print the version",
    },
}
"""The command summaries by section, in the order in which a user needs them. Commands that are not installed are
hidden. Commands of other packages are listed last, by name only."""
