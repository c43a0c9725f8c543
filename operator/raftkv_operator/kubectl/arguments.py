"""The argument parsers of the plugin's commands. This module imports no command code, so it is cheap to load."""

from __future__ import annotations

import argparse
from pathlib import Path


def status() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv status``."""
    parser = _parser("status", "Shows a cluster: its members, what the operator does, and what it waits for.")
    parser.add_argument("name", nargs="?", metavar="NAME", help="default: all clusters of the namespace")
    parser.add_argument("-A", "--all-namespaces", action="store_true", help="the clusters of all namespaces")
    return parser


def top() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv top``."""
    parser = _parser("top", "Shows what each member does now, anew every few seconds until Ctrl-C.")
    _named(parser)
    parser.add_argument("--interval", type=_count, default=2, metavar="SECONDS", help="between two looks (default: 2)")
    parser.add_argument("--count", type=_count, metavar="N", help="so many times (default: 1 unless on a terminal)")
    return parser


def backup() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv backup``."""
    parser = _parser("backup", "Saves a cluster to a volume or to S3-compatible storage, and opens what was saved.")
    _named(parser)
    parser.add_argument(
        "--to", metavar="PLACE",
        help="CLAIM:PATH in a volume, or s3://BUCKET/PATH?endpoint=URL&region=NAME (default: as its schedule)",
    )  # fmt: skip
    parser.add_argument("--secret", metavar="NAME", help="Secret with the credentials for s3://")
    parser.add_argument("--wait", action="store_true", help="until it is done; the exit code says whether it is good")
    parser.add_argument(
        "--allow-incomplete",
        action="store_true",
        help="if the quorum is lost, back up a surviving member; acknowledged writes may then be missing",
    )
    return parser


def hibernate() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv hibernate``."""
    return _editor("hibernate", "Stops every member of a cluster. None is removed, and no disk is deleted.")


def wake() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv wake``."""
    parser = _editor("wake", "Starts a cluster that hibernates.")
    parser.add_argument("--replicas", type=_count, metavar="N", help="default: as many members as it has kept")
    return parser


def restart() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv restart``."""
    text = (
        "Restarts all members, one after the other. Where the operator asks for a word to restart one although the "
        "cluster pauses (RestartBlocked), this gives it."
    )
    return _editor("restart", text)


def move_leader() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv move-leader``."""
    parser = _editor("move-leader", "Says where the leader is wished from now on, or hands the lead to a member once.")
    where = parser.add_mutually_exclusive_group(required=True)
    where.add_argument(
        "places", nargs="*", default=[], metavar="PLACE",
        help="zones, the best one first, and last perhaps the word Writers: near those who write most; or a "
        "member, such as demo-2",
    )  # fmt: skip
    where.add_argument("--anywhere", action="store_true", help="no wish any more")
    return parser


def leave_hosts() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv leave-hosts``."""
    parser = _editor("leave-hosts", "Says which hosts members are to leave, now and from now on.")
    where = parser.add_mutually_exclusive_group(required=True)
    where.add_argument(
        "hosts", nargs="*", default=[], metavar="HOST", help="more of them, as kubectl get nodes has them"
    )
    where.add_argument(
        "--return", dest="back", action="append", default=[], metavar="HOST",
        help="members may be on this host again (for several hosts: several times)",
    )  # fmt: skip
    where.add_argument("--none", action="store_true", help="members may be on any host again")
    return parser


def replace() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv replace``."""
    text = "Has the named members replaced; without any, those sooner that have lost their host, disk or log buffer."
    parser = _editor("replace", text)
    who = parser.add_mutually_exclusive_group()
    who.add_argument("members", nargs="*", default=[], metavar="MEMBER", help="demo-2, or only 2; it may be running")
    who.add_argument(
        "--keep", action="append", default=[], metavar="MEMBER", help="this one is not to be replaced after all"
    )
    who.add_argument("--after", metavar="DURATION", help="how long they are waited for (default: 1m, the least)")
    return parser


def certificates() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv certificates``."""
    parser = _parser("certificates", "Shows a cluster's certificates, or has them made anew.")
    _named(parser)
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--renew", action="store_true", help="new certificates for members and clients")
    what.add_argument("--rotate-ca", action="store_true", help="another authority, too")
    _rehearsed(parser)
    return parser


def logs() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv logs``."""
    parser = _parser("logs", "Prints what members have logged.")
    _named(parser)
    parser.add_argument("members", nargs="*", metavar="MEMBER", help="demo-2, or only 2 (default: all)")
    parser.add_argument("-f", "--follow", action="store_true", help="go on until Ctrl-C")
    parser.add_argument("-p", "--previous", action="store_true", help="of the container before the last restart")
    parser.add_argument("--tail", type=_count, default=100, metavar="N", help="the last lines of each (default: 100)")
    parser.add_argument("--timestamps", action="store_true", help="with the time at which a line came")
    return parser


def report() -> argparse.ArgumentParser:
    """Builds the argument parser of ``kubectl raftkv report``."""
    parser = _parser("report", "Writes a bundle for a bug report, without Secrets and without values of variables.")
    _named(parser)
    parser.add_argument("file", nargs="?", type=Path, metavar="FILE", help="default: raftkv-report-NAME-TIME.tar.gz")
    return parser


def _parser(command: str, text: str) -> argparse.ArgumentParser:
    found = argparse.ArgumentParser(prog=f"kubectl raftkv {command}", description=text)
    found.set_defaults(command=command)
    found.add_argument("-n", "--namespace", help="default: the context's")
    found.add_argument("--kubeconfig", metavar="FILE", help="default: KUBECONFIG, or ~/.kube/config")
    found.add_argument("--context", metavar="CONTEXT", help="default: the kubeconfig's current one")
    found.add_argument("-o", "--output", choices=["text", "json"], default="text", help="json: for programs")
    return found


def _named(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", metavar="NAME", help="the cluster, as kubectl get rkv has it")


def _editor(command: str, text: str) -> argparse.ArgumentParser:
    found = _parser(command, f"{text} It edits the custom resource, and the operator does the rest.")
    _named(found)
    _rehearsed(found)
    return found


def _rehearsed(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--dry-run", action="store_true", help="only say what would happen; the API server checks the edit"
    )


def _count(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"{text} is no number from 1 on")
    return int(text)
