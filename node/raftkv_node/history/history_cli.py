"""``raftkv history``: lists the changes of a key or a prefix."""

from __future__ import annotations

import argparse
from collections.abc import Iterator, Sequence

from raftkv_node.backup.archive.catalogue import format_time
from raftkv_node.backup.archive.replay import Point
from raftkv_node.backup.sources import holds_archive, open_archive, open_source
from raftkv_node.history.arguments import Inputs, run
from raftkv_node.history.changes import Change, History
from raftkv_node.history.kubernetes import is_terminating
from raftkv_node.history.output import JsonList, encoded, key_fields
from raftkv_node.history.parsers import history_parser
from raftkv_node.util.key_text import key_text

_ROW = "{:>10}  {:20}  {:12}  {:6}  {}"


def main(arguments: Sequence[str]) -> int:
    """Runs the command and returns the exit code."""
    return run(history_parser(), arguments, _history)


def _history(args: argparse.Namespace, inputs: Inputs) -> None:
    if args.from_time and (args.place is None or not holds_archive(args.place)):
        raise ValueError("--from-time requires an archive in --from, because only an archive records times")
    name = str(inputs.cluster) if args.place is None else args.place
    history = History(inputs.keys, args.from_revision, inputs.progress, args.from_time)
    changes = _changes(args, inputs, history)
    if args.json:
        document = JsonList("changes")
        for change in changes:
            document.add(_fields(change, args.values))
        covered = [{"first_revision": first, "last_revision": last} for first, last in history.covered]
        document.finish({"source": name, "covered": covered})
        return
    count, deletion_revision, was_terminating = 0, 0, False
    for count, change in enumerate(changes, 1):
        if count == 1:
            print(_ROW.format("REVISION", "TIME", "USER", "CHANGE", "KEY"))
        time, user = format_time(change.time) if change.time else "-", key_text(change.user.encode()) or "-"
        print(_ROW.format(change.record.mod_revision, time, user, _action(change), key_text(change.record.key)))
        if args.values and not change.deleted:
            print(f"{'':12}{key_text(change.record.value)}")
        terminating = not args.prefix and is_terminating(change.record.key, change.record.value)
        if terminating and not was_terminating:
            deletion_revision = change.record.mod_revision
        was_terminating = terminating
    if deletion_revision:
        print(
            f"The object has a deletionTimestamp from revision {deletion_revision}. Revert to {deletion_revision - 1}."
        )
    if not count:
        print("No changes were found." + ("" if args.prefix else " To list the keys under a prefix, add --prefix."))
    ranges = " and ".join(f"revisions {first} to {last}" for first, last in history.covered)
    print(f"This list covers {ranges or 'no revisions'} of {name}.")
    if [first for first, _ in history.covered] != [history.first_revision]:
        print("To list compacted or missing revisions, use --from with an archive or a snapshot that has them.")


def _changes(args: argparse.Namespace, inputs: Inputs, history: History) -> Iterator[Change]:
    if args.place is None:
        return history.of_cluster(inputs.cluster)
    inputs.progress.begin(f"opening {args.place}")
    if holds_archive(args.place):
        return history.of_archive(open_archive(args.place, args.keys))
    return history.of_snapshot(inputs.enter_context(open_source(args.place, Point(), args.keys, inputs.digest)))


def _action(change: Change) -> str:
    return "delete" if change.deleted else "create" if change.record.version == 1 else "update"


def _fields(change: Change, with_value: bool) -> dict[str, object]:
    return {
        "revision": change.record.mod_revision,
        "change": _action(change),
        **key_fields(change.record.key),
        "time": format_time(change.time) if change.time else None,
        "user": change.user or None,
        **({"value": None if change.deleted else encoded(change.record.value)} if with_value else {}),
    }
