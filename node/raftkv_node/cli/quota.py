"""``raftkv quota``: sets, deletes and lists the quotas of key prefixes."""

from __future__ import annotations

import argparse
import json
from collections.abc import Sequence
from contextlib import closing

from humanize import naturalsize

from raftkv_node.backup.command import EXIT_FAILED, run_command
from raftkv_node.cli.parsers import quota_parser
from raftkv_node.cli.tables import format_table
from raftkv_node.pb import admin_pb2, admin_pb2_grpc
from raftkv_node.remote.client import Remote
from raftkv_node.remote.connection import access_from
from raftkv_node.util.key_text import key_text


def main(arguments: Sequence[str]) -> int:
    """Runs one subcommand and returns the exit code."""
    return run_command(quota_parser(), arguments, _quota, EXIT_FAILED)


def _quota(args: argparse.Namespace) -> None:
    if args.command == "set" and not (args.max_bytes or args.max_keys):
        raise ValueError("the quota has no limit; add --max-bytes, --max-keys or both")
    with closing(Remote(access_from(args, args.endpoints))) as remote:
        print(_run(args, remote))


def _run(args: argparse.Namespace, remote: Remote) -> str:
    """Makes the subcommand's call and returns the text to print. Raises `RemoteError` if the call fails."""
    stub = admin_pb2_grpc.AdminStub
    if args.command == "delete":
        # A missing quota is no error, because a call that was retried may have deleted it already.
        deleted = remote.call(stub, "DeleteQuota", admin_pb2.DeleteQuotaRequest(prefix=args.prefix)).deleted
        name = f'"{key_text(args.prefix)}"'
        return f"Deleted the quota of prefix {name}." if deleted else f"Prefix {name} has no quota."
    if args.command == "set":
        quota = admin_pb2.Quota(prefix=args.prefix, max_bytes=args.max_bytes, max_keys=args.max_keys)
        usages = [remote.call(stub, "SetQuota", quota)]
    else:
        usages = list(remote.call(stub, "ListQuotas", admin_pb2.ListQuotasRequest()).quotas)
    if args.json:
        return json.dumps({"quotas": [_document(usage) for usage in usages]}, indent=2)
    if not usages:
        return "The cluster has no quotas."
    return format_table(("PREFIX", "KEYS", "MAX KEYS", "SIZE", "MAX SIZE", "USED", "SET BY"), map(_row, usages))


def _document(usage: admin_pb2.QuotaUsage) -> dict[str, object]:
    quota = usage.quota
    return {
        "prefix": key_text(quota.prefix),
        "used_keys": usage.used_keys,
        "max_keys": quota.max_keys or None,
        "used_bytes": usage.used_bytes,
        "max_bytes": quota.max_bytes or None,
        "declared": quota.declared,
    }


def _row(usage: admin_pb2.QuotaUsage) -> tuple[str, ...]:
    quota = usage.quota
    shares = ((usage.used_keys, quota.max_keys), (usage.used_bytes, quota.max_bytes))
    return (
        key_text(quota.prefix),
        *(f"{usage.used_keys:,}", f"{quota.max_keys:,}" if quota.max_keys else "-"),
        naturalsize(usage.used_bytes, binary=True),
        naturalsize(quota.max_bytes, binary=True) if quota.max_bytes else "-",
        f"{max(100 * used // limit for used, limit in shares if limit)}%",
        "spec.quotas" if quota.declared else "command",
    )
