"""The argument parsers of the plugin's commands. This module imports no command code, so it is cheap to load."""

from __future__ import annotations

import argparse
from pathlib import Path


def status() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv status``."""
    parser = _parser("status", "Show a cluster's members, its health and the operation in progress.")
    parser.add_argument(
        "name", nargs="?", metavar="NAME", help="name of the RaftKVCluster (default: all clusters in the namespace)"
    )
    parser.add_argument("-A", "--all-namespaces", action="store_true", help="show the clusters in all namespaces")
    return parser


def top() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv top``."""
    parser = _parser("top", "Show each member's request rates, latency and resource usage, refreshed until Ctrl-C.")
    _named(parser)
    parser.add_argument("--interval", type=_count, default=2, metavar="SECONDS", help="refresh interval (default: 2)")
    parser.add_argument(
        "--count",
        type=_count,
        metavar="N",
        help="exit after N refreshes (default: unlimited on a terminal, otherwise 1)",
    )
    return parser


def backup() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv backup``."""
    parser = _parser("backup", "Back up a cluster to a volume or to S3-compatible storage, and verify the backup.")
    _named(parser)
    parser.add_argument(
        "--to", metavar="PLACE",
        help="destination: CLAIM:PATH on a volume, or s3://BUCKET/PATH?endpoint=URL&region=NAME (default: the "
"destination of the cluster's backup schedule)",
    )  # fmt: skip
    parser.add_argument("--secret", metavar="NAME", help="name of the Secret with the S3 credentials")
    parser.add_argument(
        "--wait", action="store_true", help="wait for the backup to finish, and exit with 1 if it fails"
    )
    parser.add_argument(
        "--allow-incomplete",
        action="store_true",
        help="if the quorum is lost, back up a surviving member; acknowledged writes may then be missing",
    )
    return parser


def hibernate() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv hibernate``."""
    return _editor("hibernate", "Stop all members of a cluster. Their membership and disks are retained.")


def wake() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv wake``."""
    parser = _editor("wake", "Start a hibernated cluster.")
    parser.add_argument(
        "--replicas", type=_count, metavar="N", help="number of members (default: the number before hibernation)"
    )
    return parser


def restart() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv restart``."""
    text = (
        "Restart all members, one at a time. If the cluster is stalled with the reason RestartBlocked, approve the "
        "pending restart instead, which makes the cluster briefly unavailable."
    )
    return _editor("restart", text)


def move_leader() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv move-leader``."""
    parser = _editor("move-leader", "Set the preferred zones for the leader, or transfer leadership to a member once.")
    where = parser.add_mutually_exclusive_group(required=True)
    where.add_argument(
        "places", nargs="*", default=[], metavar="PLACE",
        help="either one member, such as demo-2, or zones in order of preference, optionally followed by Writers "
"(prefer the members that receive the most writes)",
    )  # fmt: skip
    where.add_argument("--anywhere", action="store_true", help="clear the leader preference")
    return parser


def leave_hosts() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv leave-hosts``."""
    parser = _editor("leave-hosts", "Move members off the given Kubernetes nodes, and keep them off.")
    where = parser.add_mutually_exclusive_group(required=True)
    where.add_argument(
        "hosts",
        nargs="*",
        default=[],
        metavar="HOST",
        help="name of a Kubernetes node to add to spec.scheduling.leaveHosts",
    )
    where.add_argument(
        "--return", dest="back", action="append", default=[], metavar="HOST",
        help="allow members on this node again (can be repeated)",
    )  # fmt: skip
    where.add_argument("--none", action="store_true", help="allow members on all nodes again")
    return parser


def replace() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv replace``."""
    text = (
        "Replace the given members. Without MEMBER, shorten the delay before members that have lost their host, disk "
        "or log buffer are replaced."
    )
    parser = _editor("replace", text)
    who = parser.add_mutually_exclusive_group()
    who.add_argument(
        "members",
        nargs="*",
        default=[],
        metavar="MEMBER",
        help="name or number of a member, such as demo-2 or 2; it can be healthy",
    )
    who.add_argument(
        "--keep",
        action="append",
        default=[],
        metavar="MEMBER",
        help="cancel the requested replacement of this member (can be repeated)",
    )
    who.add_argument(
        "--after", metavar="DURATION", help="delay before a lost member is replaced (default and minimum: 1m)"
    )
    return parser


def certificates() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv certificates``."""
    parser = _parser("certificates", "Show a cluster's certificates, or request their renewal.")
    _named(parser)
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--renew", action="store_true", help="issue new certificates for members and clients")
    what.add_argument("--rotate-ca", action="store_true", help="create a new CA, and issue new certificates with it")
    _rehearsed(parser)
    return parser


def logs() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv logs``."""
    parser = _parser("logs", "Print the logs of a cluster's members.")
    _named(parser)
    parser.add_argument(
        "members",
        nargs="*",
        metavar="MEMBER",
        help="name or number of a member, such as demo-2 or 2 (default: all members)",
    )
    parser.add_argument("-f", "--follow", action="store_true", help="stream the logs until Ctrl-C")
    parser.add_argument(
        "-p", "--previous", action="store_true", help="print the logs from before the container's last restart"
    )
    parser.add_argument(
        "--tail", type=_count, default=100, metavar="N", help="number of most recent lines per member (default: 100)"
    )
    parser.add_argument("--timestamps", action="store_true", help="include a timestamp on each line")
    return parser


def report() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv report``."""
    parser = _parser(
        "report",
        "Write a diagnostic bundle for a bug report. It contains no Secrets and no values of environment variables.",
    )
    _named(parser)
    parser.add_argument(
        "file", nargs="?", type=Path, metavar="FILE", help="output file (default: raftkv-report-NAME-TIME.tar.gz)"
    )
    return parser


def _parser(command: str, text: str) -> argparse.ArgumentParser:
    found = argparse.ArgumentParser(prog=f"kubectl raftkv {command}", description=text)
    found.set_defaults(command=command)
    found.add_argument("-n", "--namespace", help="namespace of the cluster (default: the context's namespace)")
    found.add_argument("--kubeconfig", metavar="FILE", help="kubeconfig file (default: $KUBECONFIG or ~/.kube/config)")
    found.add_argument("--context", metavar="CONTEXT", help="kubeconfig context (default: the current context)")
    found.add_argument("-o", "--output", choices=["text", "json"], default="text", help="output format (default: text)")
    return found


def _named(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", metavar="NAME", help="name of the RaftKVCluster")


def _editor(command: str, text: str) -> argparse.ArgumentParser:
    found = _parser(command, f"{text} This command edits the RaftKVCluster, and the operator carries out the change.")
    _named(found)
    _rehearsed(found)
    return found


def _rehearsed(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--dry-run",
        action="store_true",
        help="validate the change on the API server and describe its effect, without applying it",
    )


def _count(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"{text} is not a positive integer")
    return int(text)
