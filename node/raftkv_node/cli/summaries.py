"""The one-line summaries of the subcommands, for ``--help``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

ON_KUBERNETES: Final[Mapping[str, str]] = {
    "status": "show clusters, their members and the operator's progress",
    "top": "show the current load of each member",
    "logs": "print the members' logs",
    "report": "collect diagnostics for a bug report",
    "backup": "back up a cluster to a volume or to S3-compatible storage",
    "hibernate": "stop all members of a cluster and keep their data",
    "wake": "start a hibernated cluster",
    "restart": "approve a restart that the operator has requested",
    "certificates": "show or renew certificates",
    "move-leader": "transfer leadership to a member or zone",
    "leave-hosts": "move members and their data off the given hosts",
    "salvage-manifest": "print a pod that salvages a stopped member",
    "toolbox-manifest": "print a pod in which you can run raftkv commands",
    "replace": "replace lost members without waiting for the grace period",
}
SUMMARIES: Final[Mapping[str, Mapping[str, str]]] = {
    "Get started with raftkv playground up --sample three-nodes": {
        "playground": "run a trial cluster on this machine, without Kubernetes or root"
    },
    "Run clusters": {
        "node": "run one member, with etcd's flags",
        "operator": "manage the RaftKVCluster objects of a Kubernetes cluster",
        "quota": "limit the keys and bytes under a prefix",
        "dispute": "choose the data to keep when members differ",
    },
    "On Kubernetes, as kubectl raftkv": ON_KUBERNETES,
    "Back up and migrate data": {
        "snapshot": "save, verify and restore snapshots",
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
        "adr": "check a directory's durability level and inspect a member's log",
    },
    "About this command": {
        "completion": "print a shell completion script",
        "version": "print the version",
    },
}
"""The command summaries by section, in the order in which a user needs them. Commands that are not installed are
hidden. Commands of other packages are listed last, by name only."""
