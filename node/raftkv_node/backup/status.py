"""``raftkv snapshot status``: summarizes a snapshot."""

from __future__ import annotations

import argparse
import json
from collections.abc import Sequence

from raftkv_node.backup.storage.locations import downloaded, is_remote

from .command import run_command
from .packing import is_encrypted
from .parsers import status_parser
from .sources import Digest, holds_archive, open_snapshot


def status_main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv snapshot status ARGUMENTS`` and returns the exit code."""
    return run_command(status_parser(), arguments, _status)


def _status(args: argparse.Namespace) -> None:
    if not is_remote(args.file) and holds_archive(args.file):
        raise ValueError(f"{args.file} is an archive; use raftkv archive status")
    digest = Digest.SKIPPED if args.skip_hash_check else Digest.OPTIONAL
    with downloaded(args.file) as stored, open_snapshot(args.file, stored, args.keys, digest) as found:
        accounts = found.accounts()
        summary = {
            "bytes": stored.stat().st_size,
            "digest": "right" if found.has_digest else "skipped" if args.skip_hash_check else "none",
            "revision": found.revision,
            "compact_revision": found.compact_revision,
            "records": sum(1 for _ in found.records()),
            "leases": sum(1 for _ in found.leases()),
            "users": sum(key[:1] == b"u" for key in accounts),
            "roles": sum(key[:1] == b"r" for key in accounts),
            "encrypted": is_encrypted(stored),
        }
    if args.json:
        print(json.dumps(summary))
        return
    for name, value in summary.items():
        print(f"{name.replace('_', ' ')}: {value}")
