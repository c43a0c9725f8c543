"""``raftkv salvage``, which writes a snapshot of the intact data in a damaged member's files."""

from __future__ import annotations

import argparse
import json
from dataclasses import asdict
from pathlib import Path

from raftkv_node.adr.errors import EXIT_CORRUPT
from raftkv_node.backup.errors import writing_to
from raftkv_node.config.errors import ConfigError
from raftkv_node.salvage.procedure import password_path, salvage
from raftkv_node.salvage.report import Kind, Report
from raftkv_node.util.key_text import key_text
from raftkv_node.util.usage import print_error


def run(args: argparse.Namespace) -> int:
    """Runs the command and returns the exit code. `run_command` reports its errors."""
    if problem := _usage_problem(args):
        raise ConfigError(problem)
    with writing_to(args.output):
        report = salvage(
            args.data_dir,
            args.output,
            adr_path=args.adr_path,
            drain_dir=args.adr_drain_dir,
            accept_data_loss=args.accept_data_loss,
        )
    if args.json:
        document = {"affects_current_data": report.affects_current_data, **asdict(report)}
        print(json.dumps(document, indent=2, default=key_text))
    else:
        _print_report(report, args.output)
    if not report.written:
        print_error("raftkv salvage: current data may be affected, so nothing was written; add --accept-data-loss")
    return 0 if report.written else EXIT_CORRUPT


def _usage_problem(args: argparse.Namespace) -> str:
    output: Path = args.output
    for directory in filter(None, (args.data_dir, args.adr_path, args.adr_drain_dir, output.parent)):
        if not directory.is_dir():
            return f"{directory} is not a local directory; check the path"
    if output.resolve().is_relative_to(args.data_dir.resolve()):
        return f"{output} is inside the data directory; write the snapshot to another disk"
    for path in (output, password_path(output)):
        if path.exists():
            return f"{path} already exists; choose another name for the snapshot"
    return ""


def _print_report(report: Report, output: Path) -> None:
    for finding in sorted(report.findings, key=lambda finding: (list(Kind).index(finding.kind), finding.key)):
        subject = f"key {key_text(finding.key)}: " if finding.key else ""
        if finding.range_end:
            subject = f"range [{key_text(finding.key)}, {key_text(finding.range_end)}): "
        print(f"{finding.kind}: {subject}{finding.message}")
    verdict = "Current data may be affected." if report.affects_current_data else "No current data is lost."
    print(f"Found {report.keys} keys at revision {report.salvaged_revision}. {verdict}", flush=True)
    if report.written:
        print(f"Wrote {output} at revision {report.snapshot_revision}. Restore it with raftkv snapshot restore.")
