"""``raftkv contents``: reports usage by key prefix, user and watch, to help find out why a cluster is full."""

from __future__ import annotations

import argparse
import json
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from google.protobuf import json_format
from humanize import naturalsize

from raftkv_node.backup.command import EXIT_FAILED, run_command
from raftkv_node.cli.parsers import contents_parser
from raftkv_node.cli.tables import format_table
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2
from raftkv_node.remote.client import Access, Remote, Unreachable, stub
from raftkv_node.remote.connection import access_from
from raftkv_node.util.key_text import key_text
from raftkv_node.util.scans import scan_timeout_seconds
from raftkv_node.util.usage import print_error

CONTENTS_TIMEOUT_SECONDS: Final = 600.0
"""Timeout of the Contents RPC, in addition to the time for the database's size."""
_ORDERS: Final = {
    "size": lambda usage: usage.bytes + usage.old_bytes,
    "old": lambda usage: usage.old_bytes,
    "keys": lambda usage: usage.keys,
    "writes": lambda usage: usage.writes,
}


def main(arguments: Sequence[str]) -> int:
    """Queries the members, prints the report, and returns the exit code."""
    return run_command(contents_parser(), arguments, _contents, EXIT_FAILED)


def _contents(args: argparse.Namespace) -> int:
    access = access_from(args)
    responses, names = _query_members(args, access)
    if not responses:
        return EXIT_FAILED
    if args.json:
        print(json.dumps({url: json_format.MessageToDict(response) for url, response in responses.items()}, indent=2))
    else:
        print(_report(args, list(responses.values()), names))
    if missing := sorted(set(access.endpoints) - responses.keys()):
        print_error(
            f"raftkv contents: the report is complete, except for the watches on {', '.join(missing)}; "
            "for exit code 0, list only the responding members in --endpoints"
        )
    return EXIT_FAILED if missing else 0


def _query_members(
    args: argparse.Namespace, access: Access
) -> tuple[dict[str, admin_pb2.ContentsResponse], dict[int, str]]:
    """Returns each reachable endpoint's Contents response by URL, and the members' names by ID."""
    responses: dict[str, admin_pb2.ContentsResponse] = {}
    names: dict[int, str] = {}
    for url in access.endpoints:
        remote = Remote(replace(access, name=url, endpoints=(url,)))
        try:
            # MemberList comes first because it has a short timeout, so an unreachable endpoint fails quickly.
            members = remote.call(lambda channel: stub("Cluster", channel), "MemberList", rpc_pb2.MemberListRequest())
            names |= {member.ID: member.name for member in members.members}
            request = admin_pb2.ContentsRequest(depth=args.depth, latest=args.latest)
            status = remote.call(lambda channel: stub("Maintenance", channel), "Status", rpc_pb2.StatusRequest())
            timeout_seconds = scan_timeout_seconds(CONTENTS_TIMEOUT_SECONDS, status.dbSizeInUse)
            responses[url] = remote.call(admin_pb2_grpc.AdminStub, "Contents", request, timeout_seconds)
        except Unreachable as error:
            print_error(f"raftkv contents: {error}")
        finally:
            remote.close()
    return responses, names


def _report(args: argparse.Namespace, responses: list[admin_pb2.ContentsResponse], names: dict[int, str]) -> str:
    first = responses[0]
    prefixes = sorted(first.prefixes, key=_ORDERS[args.by], reverse=True)[: args.top]
    parts = [
        f"At revision {first.revision:,}. WRITES are in the last {min(args.latest, first.revision):,} revisions.",
        format_table(
            ("PREFIX", "KEYS", "SIZE", "OLD VALUES", "THEIR SIZE", "WRITES", "WRITTEN"),
            map(_prefix_row, prefixes),
        ),
    ]
    if len(first.prefixes) > args.top:
        parts[-1] += f"\n({len(first.prefixes) - args.top:,} more prefixes; --top shows them)"
    if any(usage.old_bytes > usage.bytes for usage in prefixes):
        parts.append("To remove old values, run etcdctl compact REVISION or enable auto-compaction.")
    if first.writers:
        writers = sorted(first.writers, key=lambda usage: usage.writes, reverse=True)[: args.top]
        rows = (
            (
                writer.user or "-",
                names.get(writer.member_id, f"{writer.member_id:x}"),
                f"{writer.writes:,}",
                naturalsize(writer.bytes, binary=True),
            )
            for writer in writers
        )
        parts.append(f"Writers in the last {first.entries:,} log entries:")
        parts.append(format_table(("USER", "THROUGH MEMBER", "WRITES", "SIZE"), rows))
    watching: Counter[tuple[bytes, str]] = Counter()
    for response in responses:
        watching.update({(watch.prefix, watch.user): watch.watches for watch in response.watching})
    if watching:
        total, seen = (
            sum(response.watches for response in responses),
            sum(response.watches_seen for response in responses),
        )
        parts.append(f"Watches: {total:,}" + (f", of which {seen:,} were examined" if seen < total else ""))
        rows_of_watches = (
            (_text(prefix), user or "-", f"{number:,}") for (prefix, user), number in watching.most_common(args.top)
        )
        parts.append(format_table(("PREFIX", "USER", "WATCHES"), rows_of_watches))
    return "\n\n".join(parts)


def _prefix_row(usage: Any) -> tuple[str, ...]:
    return (
        _text(usage.prefix),
        *(f"{usage.keys:,}", naturalsize(usage.bytes, binary=True)),
        *(f"{usage.old_records:,}", naturalsize(usage.old_bytes, binary=True)),
        *(f"{usage.writes:,}", naturalsize(usage.written_bytes, binary=True)),
    )


def _text(prefix: bytes) -> str:
    return key_text(prefix) if prefix else '(no "/")'
