"""``raftkv verify``, which reads the log and the backend of a stopped member without changing them."""

from __future__ import annotations

import argparse
import json
import os
from pathlib import Path
from typing import Any, Final

from raftkv_node.adr import commands as log_commands
from raftkv_node.adr import os_errors
from raftkv_node.adr.device_reads import matches_device
from raftkv_node.adr.errors import EXIT_CORRUPT, EXIT_NEWER, EXIT_UNUSABLE, LogError
from raftkv_node.adr.options import SEGMENT_DIRECTORY
from raftkv_node.adr.ring_directories import lock
from raftkv_node.adr.segments import SEGMENT_SUFFIX
from raftkv_node.store.backend import install
from raftkv_node.store.encoding import main_of
from raftkv_node.store.errors import StoreUnusable
from raftkv_node.store.recovery import read_last_commit
from raftkv_node.store.verify import verify_backend
from raftkv_node.util.usage import print_error

MAX_PRINTED: Final = 20
"""Maximum number of problems and of revisions in the text output."""


def run(args: argparse.Namespace) -> int:
    """Runs the command and returns the exit code."""
    lines: list[str] = []
    code = log_commands.verify(args.data_dir, args.adr_path, lines.append, args.adr_drain_dir, as_json=True)
    log: dict[str, Any] = json.loads(lines[0]) if lines[0].startswith("{") else {"refused": lines[0]}
    if code in (EXIT_UNUSABLE, EXIT_NEWER):
        print_error(f"raftkv verify: {log['refused']}")
        return code
    try:
        if not code and (problem := _device_problem(args.adr_drain_dir or args.data_dir / SEGMENT_DIRECTORY)):
            code, log["refused"] = EXIT_CORRUPT, f"damaged: {problem}"
        database = _verify_database(args.data_dir, log.get("first_index", 1))
    except (LogError, OSError, StoreUnusable) as error:
        print_error(f"raftkv verify: {error}")
        return error.exit_code if isinstance(error, LogError) else EXIT_UNUSABLE
    if args.json:
        print(json.dumps({"log": log, "database": database}, indent=2))
    else:
        print(f"log: {log['refused'] or 'intact'}")
        _print_database(**database)
    return code or (EXIT_CORRUPT if database["problems"] else 0)


def _device_problem(directory: Path) -> str:
    """Returns the first damage of a segment that the page cache hides, or an empty string."""
    for path in sorted(directory.glob(f"*{SEGMENT_SUFFIX}")):
        try:
            if not matches_device(path):
                return f"the device holds other data for {path} than the page cache"
        except OSError as error:
            if os_errors.is_repairable(error):
                raise
            return f"{path} cannot be read from the device: {error.strerror}"
    return ""


def _verify_database(data_dir: Path, first_index: int) -> dict[str, Any]:
    held = lock(data_dir, "data directory")
    try:
        # After a crash during the installation of a snapshot, the next start may use either directory.
        directories = [data_dir / name for name in (install.BACKEND, install.COMPLETE) if (data_dir / name).is_dir()]
        verdicts = [verify_backend(directory) for directory in directories]
        problems = [problem for verdict in verdicts for problem in verdict.problems]
        if not problems:
            index = max((last.applied_index for last in map(read_last_commit, directories) if last), default=0)
            if index + 1 < first_index:
                problems.append(f"it ends at index {index}, but the log starts at {first_index}")
    finally:
        os.close(held)
    return {
        "problems": problems,
        "damaged_revisions": sorted({main_of(rid) for verdict in verdicts for rid in verdict.damaged_ids}),
        "damaged_keys": [key for verdict in verdicts for key in verdict.damaged_keys],
        "has_checksums": any(verdict.has_checksums for verdict in verdicts),
    }


def _print_database(
    problems: list[str], damaged_revisions: list[int], damaged_keys: list[str], has_checksums: bool
) -> None:
    if not problems:
        print("database: intact" if has_checksums else "database: readable, but it has no checksums yet")
        return
    print("database: damaged", *problems[:MAX_PRINTED], sep="\n  ")
    if damaged_revisions:
        print("  affected revisions:", *damaged_revisions[:MAX_PRINTED])
    for key in damaged_keys[:MAX_PRINTED]:
        print(f"  {key}")
    if max(len(problems), len(damaged_revisions), len(damaged_keys)) > MAX_PRINTED:
        print("  and more, which --json lists")
    print(
        "A member repairs its database from its peers. Without an intact peer, run raftkv salvage or restore a backup."
    )
