"""The argument parsers of the plugin's commands. This module imports no command code, so it is cheap to load."""

from __future__ import annotations

import argparse
from pathlib import Path

_EXAMPLES = {
    "backup": "demo --to=s3://backups/prod --secret=s3 --wait",
    "certificates": "demo --renew",
    "etcdctl-env": "demo --user=root",
    "leave-hosts": "demo node-3",
    "logs": "demo 2 --previous",
    "move-leader": "demo demo-2",
    "replace": "demo demo-2 --dry-run",
    "salvage-manifest": "demo demo-1 --size=20Gi",
    "toolbox-manifest": "demo --schedule=nightly",
}
"""The arguments in the help's example, for the commands that take more than a cluster's name."""


def status() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv status``."""
    parser = _parser("status", "Show a cluster's members, health and current operation.")
    parser.add_argument(
        "name", nargs="?", metavar="NAME", help="name of the RaftKVCluster (default: all clusters in the namespace)"
    )
    parser.add_argument("-A", "--all-namespaces", action="store_true", help="show the clusters in all namespaces")
    return parser


def top() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv top``."""
    parser = _parser("top", "Show each member's request rates, latency and resource usage. Refreshes until Ctrl-C.")
    _add_name(parser)
    parser.add_argument(
        "--interval", type=_positive_integer, default=2, metavar="SECONDS", help="refresh interval (default: 2)"
    )
    parser.add_argument(
        "--count",
        type=_positive_integer,
        metavar="N",
        help="exit after N refreshes (default: unlimited on a terminal, otherwise 1)",
    )
    return parser


def backup() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv backup``."""
    parser = _parser("backup", "Back up a cluster to a volume or to S3-compatible storage. The backup is verified.")
    _add_name(parser)
    parser.add_argument(
        "--to", metavar="PLACE",
        help="destination: CLAIM:PATH on a volume, or s3://BUCKET/PATH?endpoint=URL&region=NAME (default: the "
"destination of the cluster's backup schedule)",
    )  # fmt: skip
    parser.add_argument("--secret", metavar="NAME", help="name of the Secret with the S3 credentials")
    encryption = parser.add_mutually_exclusive_group()
    encryption.add_argument(
        "--encryption-secret",
        metavar="NAME",
        help="name of the Secret with the age keys (default: the Secret of the cluster's backup schedule, if any)",
    )
    encryption.add_argument("--no-encryption", action="store_true", help="write plaintext even if a schedule encrypts")
    parser.add_argument(
        "--encrypt-to",
        choices=["Key", "Recipients", "KeyAndRecipients"],
        help="use the Secret's keys.txt, its recipients.txt, or both (default: as the schedule does, or else Key)",
    )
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
    text = "Stop all members, so that clients cannot connect until wake. The membership and the disks are retained."
    return _edit_parser("hibernate", text)


def wake() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv wake``."""
    parser = _edit_parser("wake", "Start a hibernated cluster.")
    parser.add_argument(
        "--replicas",
        type=_positive_integer,
        metavar="N",
        help="number of members (default: the number before hibernation)",
    )
    return parser


def restart() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv restart``."""
    text = (
        "Restart all members one at a time, or approve a blocked restart. The approval applies only if the cluster is "
        "stalled with the reason RestartBlocked, and makes the cluster briefly unavailable. A cluster with one voter "
        "is unavailable during any restart."
    )
    return _edit_parser("restart", text)


def move_leader() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv move-leader``."""
    parser = _edit_parser(
        "move-leader",
        "Transfer leadership to a member, or set its preferred zones. A transfer to a member happens once.",
    )
    group = parser.add_mutually_exclusive_group(required=True)
    group.add_argument(
        "places", nargs="*", default=[], metavar="PLACE",
        help="either one member, such as demo-2, or zones in order of preference, optionally followed by Writers "
"(prefer the members that receive the most writes)",
    )  # fmt: skip
    group.add_argument("--anywhere", action="store_true", help="clear the leader preference")
    return parser


def leave_hosts() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv leave-hosts``."""
    text = (
        "Restart or replace members to move them off the given nodes. A member is replaced if its disk is local to "
        "the node. No member is scheduled on these nodes until you allow it again."
    )
    parser = _edit_parser("leave-hosts", text)
    group = parser.add_mutually_exclusive_group(required=True)
    group.add_argument(
        "hosts",
        nargs="*",
        default=[],
        metavar="HOST",
        help="name of a Kubernetes node to add to spec.scheduling.leaveHosts",
    )
    group.add_argument(
        "--return", dest="back", action="append", default=[], metavar="HOST",
        help="allow members on this node again (can be repeated)",
    )  # fmt: skip
    group.add_argument("--none", action="store_true", help="allow members on all nodes again")
    return parser


def replace() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv replace``."""
    text = (
        "Replace members with new ones, or replace lost members sooner. With MEMBER, replace the given members. "
        "Without MEMBER, shorten the delay before members that have lost their host, disk or log buffer are replaced."
    )
    parser = _edit_parser("replace", text)
    group = parser.add_mutually_exclusive_group()
    group.add_argument(
        "members",
        nargs="*",
        default=[],
        metavar="MEMBER",
        help="name or number of a member, such as demo-2 or 2; it can be healthy",
    )
    group.add_argument(
        "--keep",
        action="append",
        default=[],
        metavar="MEMBER",
        help="cancel the requested replacement of this member (can be repeated)",
    )
    group.add_argument(
        "--after", metavar="DURATION", help="delay before a lost member is replaced (default and minimum: 1m)"
    )
    return parser


def certificates() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv certificates``."""
    parser = _parser("certificates", "Show or renew certificates, or rotate the CA.")
    _add_name(parser)
    group = parser.add_mutually_exclusive_group()
    group.add_argument("--renew", action="store_true", help="issue new certificates for members and clients")
    group.add_argument("--rotate-ca", action="store_true", help="create a new CA, and issue new certificates with it")
    _add_dry_run(parser)
    return parser


def logs() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv logs``."""
    parser = _parser("logs", "Print the logs of a cluster's members.")
    _add_name(parser)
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
        "--tail",
        type=_positive_integer,
        default=100,
        metavar="N",
        help="number of most recent lines per member (default: 100)",
    )
    parser.add_argument("--timestamps", action="store_true", help="include a timestamp on each line")
    return parser


def report() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv report``."""
    parser = _parser(
        "report",
        "Write a diagnostic bundle for a bug report. It contains no Secrets and no values of environment variables.",
    )
    _add_name(parser)
    parser.add_argument(
        "file", nargs="?", type=Path, metavar="FILE", help="output file (default: raftkv-report-NAME-TIME.tar.gz)"
    )
    return parser


def etcdctl_env() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv etcdctl-env``."""
    text = (
        "Print shell commands that give etcdctl the CA and a user's login. The output contains the password. Apply it "
        'with eval "$(kubectl raftkv etcdctl-env NAME)", and forward the port with kubectl port-forward svc/NAME 2379.'
    )
    parser = _parser("etcdctl-env", text)
    _add_name(parser)
    login = parser.add_mutually_exclusive_group()
    login.add_argument("--user", metavar="NAME", help="user whose Secret is read (default: app)")
    login.add_argument("--no-login", action="store_true", help="set only the TLS files")
    parser.add_argument(
        "--directory", type=Path, metavar="DIR", help="directory for the TLS files (default: in ~/.kube/cache/raftkv)"
    )
    return parser


def salvage_manifest() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv salvage-manifest``."""
    text = "Print a claim and a pod that salvage a stopped member's data. Pass the output to kubectl apply."
    parser = _parser("salvage-manifest", text)
    _add_name(parser)
    parser.add_argument("member", metavar="MEMBER", help="name or number of a member, such as demo-2 or 2")
    parser.add_argument("--size", default="10Gi", help="size of the claim, at least twice the data (default: 10Gi)")
    parser.add_argument("--storage-class", metavar="NAME", help="class of the claim (default: the default class)")
    parser.add_argument("--image", help="image that runs the command (default: the member's image)")
    parser.add_argument(
        "--without-log-buffer",
        action="store_true",
        help="omit a log buffer whose host or volume is lost; the snapshot then lacks its undrained writes",
    )
    return parser


def toolbox_manifest() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv toolbox-manifest``."""
    text = (
        "Print a pod in which you can run raftkv commands. The pod has the cluster's credentials. Pass the output to "
        "kubectl create, and open a shell with kubectl exec -it NAME-toolbox -- bash. See docs/toolbox.md."
    )
    parser = _parser("toolbox-manifest", text)
    _add_name(parser)
    parser.add_argument("--user", default="root", metavar="NAME", help="user in $LOGIN (default: root)")
    parser.add_argument("--schedule", metavar="NAME", help="RaftKVBackupSchedule whose storage the pod can access")
    parser.add_argument("--size", help="size of a temporary volume for /scratch (default: use the node's disk)")
    parser.add_argument("--storage-class", metavar="NAME", help="class of that volume (default: the default class)")
    return parser


def _parser(command: str, text: str) -> argparse.ArgumentParser:
    example = f"Example: kubectl raftkv {command} {_EXAMPLES.get(command, 'demo -n prod')}"
    parser = argparse.ArgumentParser(prog=f"kubectl raftkv {command}", description=text, epilog=example)
    parser.set_defaults(command=command)
    parser.add_argument("-n", "--namespace", help="namespace of the cluster (default: the context's namespace)")
    parser.add_argument("--kubeconfig", metavar="FILE", help="kubeconfig file (default: $KUBECONFIG or ~/.kube/config)")
    parser.add_argument("--context", metavar="CONTEXT", help="kubeconfig context (default: the current context)")
    parser.add_argument(
        "-o", "--output", choices=["text", "json"], default="text", help="output format (default: text)"
    )
    return parser


def _add_name(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", metavar="NAME", help="name of the RaftKVCluster")


def _edit_parser(command: str, text: str) -> argparse.ArgumentParser:
    parser = _parser(command, f"{text} This command edits the RaftKVCluster, and the operator carries out the change.")
    _add_name(parser)
    _add_dry_run(parser)
    return parser


def _add_dry_run(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--dry-run",
        action="store_true",
        help="validate the change on the API server and describe its effect, without applying it",
    )


def _positive_integer(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"{text} is not a positive integer")
    return int(text)
