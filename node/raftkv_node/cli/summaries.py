"""The one-line summaries of the subcommands, for ``--help``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

ON_KUBERNETES: Final[Mapping[str, str]] = {
    "status": "show a cluster's members, health and current operation",
    "top": "show each member's request rates, latency and resource usage",
    "logs": "print the logs of a cluster's members",
    "report": "write a diagnostic bundle for a bug report",
    "etcdctl-env": "print shell commands that give etcdctl the CA and a user's login",
    "backup": "back up a cluster to a volume or to S3-compatible storage",
    "hibernate": "stop all members, so that clients cannot connect until wake",
    "wake": "start a hibernated cluster",
    "restart": "restart all members one at a time, or approve a blocked restart",
    "certificates": "show or renew certificates, or rotate the CA",
    "move-leader": "transfer leadership to a member, or set its preferred zones",
    "leave-hosts": "restart or replace members to move them off the given nodes",
    "replace": "replace members with new ones, or replace lost members sooner",
    "salvage-manifest": "print a claim and a pod that salvage a stopped member's data",
    "toolbox-manifest": "print a pod in which you can run raftkv commands",
}
"""The first sentence of each command's description in ``raftkv_operator.kubectl.arguments``."""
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
    "On Kubernetes, as kubectl raftkv": ON_KUBERNETES,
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
