"""``raftkv dispute``: shows which members hold different data, and chooses the data to keep."""

from __future__ import annotations

import argparse
import json
from collections.abc import Sequence
from contextlib import closing

from raftkv_node.backup.command import EXIT_FAILED, run_command
from raftkv_node.cli.parsers import dispute_parser
from raftkv_node.cli.tables import format_table
from raftkv_node.pb import admin_pb2
from raftkv_node.pb.admin_pb2_grpc import AdminStub
from raftkv_node.remote.client import Remote, RemoteError
from raftkv_node.remote.connection import access_from


def main(arguments: Sequence[str]) -> int:
    """Runs one subcommand and returns the exit code."""
    return run_command(dispute_parser(), arguments, _run, EXIT_FAILED)


def _run(args: argparse.Namespace) -> None:
    with closing(Remote(access_from(args, args.endpoints))) as remote:
        integrity = remote.call(AdminStub, "Describe", admin_pb2.DescribeRequest()).integrity
        dispute = integrity.dispute
        if integrity.divergence and not dispute.id:
            raise RemoteError(f"{integrity.divergence}, but {remote.endpoint} cannot resolve that: upgrade it")
        if args.command == "resolve":
            request = admin_pb2.ResolveDisputeRequest(dispute_id=args.dispute, member_id=_find(dispute, args.keep))
            dispute = remote.call(AdminStub, "ResolveDispute", request)
        if args.json:
            print(json.dumps({"dispute": _document(dispute) if dispute.id else None}, indent=2))
        else:
            print(_text(dispute) if dispute.id else f"{remote.endpoint} knows of no dispute.")


def _find(dispute: admin_pb2.Dispute, wanted: str) -> int:
    if not dispute.id:
        raise RemoteError("the member knows of no dispute, so nothing was changed")
    names = {
        member: name for group in dispute.groups for member, name in zip(group.member_ids, group.names, strict=True)
    }
    found = [member for member, name in names.items() if wanted in (name, f"{member:x}")]
    if len(found) != 1:
        choices = ", ".join(f"{name} ({member:x})" for member, name in names.items())
        raise ValueError(f"--keep: {wanted!r} does not identify a compared member; choose from {choices}")
    return found[0]


def _state(dispute: admin_pb2.Dispute, group: admin_pb2.Dispute.Group) -> str:
    return "rejected" if group.rejected else "kept" if dispute.decided else "disputed"


def _document(dispute: admin_pb2.Dispute) -> dict[str, object]:
    groups = [
        {
            "names": list(group.names),
            "ids": [f"{member:x}" for member in group.member_ids],
            "data": _state(dispute, group),
        }
        for group in dispute.groups
    ]
    return {"id": dispute.id, "groups": groups}


def _text(dispute: admin_pb2.Dispute) -> str:
    rows = [(", ".join(group.names), _state(dispute, group)) for group in dispute.groups]
    advice = (
        "Each rejected member restarts and copies the kept data."
        if dispute.decided
        else "Save a snapshot of each group, and compare their keys. To discard the data of all other groups, run\n"
        f"  raftkv dispute resolve {dispute.id} --keep MEMBER"
    )
    return f"Dispute {dispute.id}\n{format_table(('MEMBERS', 'DATA'), rows)}\n{advice}"
