"""``raftkv diff``: compares a prefix between two states."""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Sequence

from raftkv_node.backup.archive.replay import Point
from raftkv_node.history.arguments import Inputs, run
from raftkv_node.history.output import JsonList, Summary, key_fields, print_value_diff, value_fields
from raftkv_node.history.parsers import diff_parser
from raftkv_node.history.states import differ, pairs, value_of


def main(arguments: Sequence[str]) -> int:
    """Runs the command and returns the exit code."""
    return run(diff_parser(), arguments, _diff)


def _diff(args: argparse.Namespace, inputs: Inputs) -> None:
    if not any((args.place, args.source, args.from_revision, args.from_time, args.to, args.to_revision, args.to_time)):
        raise ValueError("both states are the cluster's current keys; set --from-revision, --from or --source")
    if args.to is None:
        inputs.cluster.revision()  # Reports a wrong connection flag before a backup is read.
    first = inputs.state(args.place, Point(args.from_revision, args.from_time), args.source)
    second = inputs.state(args.to, Point(args.to_revision, args.to_time))
    document, summary, counts = JsonList("differences"), Summary(args.values), Counter[str]()
    for key, old, new in inputs.progress.counted("comparing keys", pairs(first, second)):
        kind = "added" if old is None else "deleted" if new is None else "changed" if differ(old, new) else "unchanged"
        counts[kind] += 1
        if kind == "unchanged":
            continue
        if args.json:
            document.add({"change": kind, **key_fields(key), "from": value_fields(old), "to": value_fields(new)})
            continue
        summary.add(kind, key, "only its lease" if value_of(old) == value_of(new) else "")
        if args.values:
            print_value_diff(key, value_of(old), value_of(new))
    if args.json:
        document.finish({"from_revision": first.revision, "to_revision": second.revision, "counts": counts})
    else:
        summary.finish()
        print(f"Compared {counts.total():,} keys from {first} to {second}.")
