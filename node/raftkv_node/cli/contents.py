"""``raftkv contents``: reports usage by key prefix, user and watch, to help find out why a cluster is full."""

from __future__ import annotations

import argparse
import json
import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Final

from google.protobuf import json_format

from raftkv_node.config import EXIT_USAGE
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2
from raftkv_node.remote.client import Access, Remote, RemoteError, stub
from raftkv_node.util.key_text import key_text
from raftkv_node.util.secret_files import read_password
from raftkv_node.util.usage import add_json

EXIT_REFUSED: Final = 1
SECONDS: Final = 600.0
"""Timeout of the Contents RPC. Scanning a large store takes minutes."""
_UNITS: Final = ("B", "KiB", "MiB", "GiB", "TiB")
_ORDERS: Final = {
    "size": lambda one: one.bytes + one.old_bytes,
    "old": lambda one: one.old_bytes,
    "keys": lambda one: one.keys,
    "writes": lambda one: one.writes,
}


def _whole(text: str) -> int:
    value = int(text.replace(",", "").replace("_", ""))
    if not 1 <= value < 1 << 31:
        raise ValueError
    return value


def parser() -> argparse.ArgumentParser:
    """Returns the argument parser of ``raftkv contents``."""
    found = argparse.ArgumentParser(
        prog="raftkv contents",
        description="Shows which prefixes take the room, who writes, and what is watched. It reads the whole store.",
    )
    found.add_argument("--endpoints", default="127.0.0.1:2379", help="members, with commas; watches are each one's own")
    found.add_argument("--depth", type=_whole, default=2, metavar="N", help="a prefix is so many parts of a key (2)")
    found.add_argument("--top", type=_whole, default=15, metavar="N", help="show so many of each (15)")
    found.add_argument("--by", choices=_ORDERS, default="size", help="the order of prefixes (size)")
    found.add_argument(
        "--latest", type=_whole, default=100_000, metavar="N", help="writes are those of the last N revisions (100,000)"
    )
    found.add_argument("--user", default="", metavar="NAME", help="one with the role root, where users have to log in")
    found.add_argument("--password-file", type=Path, metavar="FILE", help="the password of that user")
    found.add_argument("--admin-token-file", type=Path, metavar="FILE", help="as the members have it, if they do")
    found.add_argument("--cacert", type=Path, metavar="FILE", help="authorities of the members' certificates")
    found.add_argument("--cert", type=Path, metavar="FILE", help="client certificate")
    found.add_argument("--key", type=Path, metavar="FILE", help="its key")
    add_json(found)
    return found


def main(arguments: Sequence[str]) -> int:
    """Queries the members, prints the report, and returns the exit code."""
    try:
        chosen = parser().parse_args(arguments)
    except SystemExit as end:
        return EXIT_USAGE if end.code else 0
    try:
        answers, names = _ask_all(chosen)
    except (RemoteError, OSError) as error:
        print(f"raftkv contents: {error}", file=sys.stderr)
        return EXIT_REFUSED
    if chosen.json:
        print(json.dumps({url: json_format.MessageToDict(answer) for url, answer in answers.items()}, indent=2))
    else:
        print(_told(chosen, list(answers.values()), names))
    return 0


def _ask_all(chosen: argparse.Namespace) -> tuple[dict[str, admin_pb2.ContentsResponse], dict[int, str]]:
    """Returns each endpoint's Contents response by URL, and the members' names by ID."""
    password = read_password(chosen.password_file) if chosen.password_file else ""
    answers: dict[str, admin_pb2.ContentsResponse] = {}
    names: dict[int, str] = {}
    scheme = "https://" if chosen.cacert or chosen.cert else "http://"
    for endpoint in filter(None, (one.strip() for one in chosen.endpoints.split(","))):
        url = endpoint if "://" in endpoint else scheme + endpoint
        access = Access(
            url, (url,), chosen.cacert, chosen.cert, chosen.key, chosen.user, password, chosen.admin_token_file
        )
        remote = Remote(access)
        try:
            # MemberList comes first because it has a short timeout, so an unreachable endpoint fails quickly.
            members = remote.ask(lambda channel: stub("Cluster", channel), "MemberList", rpc_pb2.MemberListRequest())
            names |= {one.ID: one.name for one in members.members}
            request = admin_pb2.ContentsRequest(depth=chosen.depth, latest=chosen.latest)
            answers[url] = remote.ask(admin_pb2_grpc.AdminStub, "Contents", request, SECONDS)
        finally:
            remote.close()
    if not answers:
        raise RemoteError("--endpoints names none")
    return answers, names


def _told(chosen: argparse.Namespace, answers: list[admin_pb2.ContentsResponse], names: dict[int, str]) -> str:
    first = answers[0]
    prefixes = sorted(first.prefixes, key=_ORDERS[chosen.by], reverse=True)[: chosen.top]
    parts = [
        f"At revision {first.revision:,}. WRITES are in the last {min(chosen.latest, first.revision):,} revisions.",
        _table(
            ("PREFIX", "KEYS", "SIZE", "OLD VALUES", "THEIR SIZE", "WRITES", "WRITTEN"),
            (
                (_text(one.prefix), f"{one.keys:,}", _size(one.bytes), f"{one.old_records:,}", _size(one.old_bytes),
                 f"{one.writes:,}", _size(one.written_bytes))
                for one in prefixes
            ),
        ),
    ]  # fmt: skip
    if len(first.prefixes) > chosen.top:
        parts[-1] += f"\n({len(first.prefixes) - chosen.top:,} more prefixes; --top shows them)"
    if any(one.old_bytes > one.bytes for one in prefixes):
        parts.append("Old values go when history is compacted: etcdctl compact REVISION, or auto-compaction.")
    if first.writers:
        writers = sorted(first.writers, key=lambda one: one.writes, reverse=True)[: chosen.top]
        rows = (
            (one.user or "-", names.get(one.member_id, f"{one.member_id:x}"), f"{one.writes:,}", _size(one.bytes))
            for one in writers
        )
        parts.append(f"Who wrote, in the log's last {first.entries:,} entries:")
        parts.append(_table(("USER", "THROUGH MEMBER", "WRITES", "SIZE"), rows))
    watching: Counter[tuple[bytes, str]] = Counter()
    for answer in answers:
        watching.update({(one.prefix, one.user): one.watches for one in answer.watching})
    if watching:
        total, seen = sum(one.watches for one in answers), sum(one.watches_seen for one in answers)
        parts.append(f"Watches: {total:,}" + (f", of which {seen:,} were looked at" if seen < total else ""))
        rows_of_watches = (
            (_text(prefix), user or "-", f"{number:,}") for (prefix, user), number in watching.most_common(chosen.top)
        )
        parts.append(_table(("PREFIX", "USER", "WATCHES"), rows_of_watches))
    return "\n\n".join(parts)


def _text(prefix: bytes) -> str:
    return key_text(prefix) if prefix else '(no "/")'


def _size(number: float) -> str:
    for unit in _UNITS:
        if number < 1024 or unit == _UNITS[-1]:
            break
        number /= 1024
    return f"{number:.0f} {unit}" if number >= 10 or unit == "B" else f"{number:.1f} {unit}"


def _table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Formats a table with left-aligned text columns and right-aligned numeric columns."""
    lines: list[Any] = [head, *rows]
    widths = [max(len(line[at]) for line in lines) for at in range(len(head))]
    left = [not any(line[at][:1].isdigit() for line in lines[1:]) for at in range(len(head))]
    return "\n".join(
        "  ".join(
            text.ljust(width) if to_left else text.rjust(width)
            for text, width, to_left in zip(line, widths, left, strict=True)
        ).rstrip()
        for line in lines
    )
