"""The one-line summaries of the subcommands, for ``--help``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

ON_KUBERNETES: Final[Mapping[str, str]] = {
    "status": "show clusters: members, what the operator does, and what it waits for",
    "top": "show what each member does now",
    "logs": "print what members have logged",
    "report": "write a bundle for a bug report",
    "backup": "save a cluster to a volume or to S3-compatible storage",
    "hibernate": "stop every member of a cluster, and keep everything",
    "wake": "start a cluster that hibernates",
    "restart": "allow the restart that the operator asks for",
    "certificates": "show certificates, or have them made anew",
    "move-leader": "say where the leader is wished",
    "leave-hosts": "have members leave hosts, with their disks",
    "replace": "have lost members replaced sooner",
}
SUMMARIES: Final[Mapping[str, Mapping[str, str]]] = {
    "Begin with raftkv playground up --sample three-nodes": {
        "playground": "try a whole cluster on this machine, without Kubernetes or root"
    },
    "Run clusters": {
        "node": "run one member, with etcd's flags",
        "operator": "look after the RaftKVCluster objects of a Kubernetes cluster",
    },
    "On Kubernetes, as kubectl raftkv": ON_KUBERNETES,
    "Keep and move data": {
        "snapshot": "save what a cluster holds, and make new clusters of it",
        "archive": "keep each past state of a cluster, to go back to any moment",
        "follow": "bring a cluster after a living one: to move from etcd, or as a standby",
    },
    "Look closer": {
        "contents": "find out which prefixes, users and watches fill a cluster",
        "bench": "measure any server of etcd's v3 API",
        "adr": "tell what a host's memory is worth, and look at a member's log",
    },
    "About this command": {
        "completion": "have a shell complete commands and flags",
        "version": "say which release this is",
    },
}
"""The command summaries by section, in the order in which a user needs them. Commands that are not installed are
hidden. Commands of other packages are listed last, by name only."""
