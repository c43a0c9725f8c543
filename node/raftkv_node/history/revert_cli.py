"""``raftkv revert``: returns a prefix of a running cluster to an earlier state, or undoes such a revert."""

from __future__ import annotations

import argparse
import json
import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from raftkv_node.adr.files import Files
from raftkv_node.backup.archive.replay import Point
from raftkv_node.backup.command import EXIT_FAILED
from raftkv_node.backup.storage.locations import local_path
from raftkv_node.history.arguments import Inputs, run
from raftkv_node.history.checks import ALLOW_RECREATED, CREATE_ONLY, plan_warnings, planned_write, recheck
from raftkv_node.history.cluster import Cluster
from raftkv_node.history.output import JsonList, Summary, encoded, key_fields, print_value_diff
from raftkv_node.history.parsers import LIMITS, revert_parser
from raftkv_node.history.plan import (
    CONFLICT,
    EXISTS,
    KEPT,
    LEASED,
    PENDING,
    RECREATED,
    REJECTED,
    TERMINATING,
    UNFINISHED,
    WRITTEN,
    Header,
    Plan,
    Write,
)
from raftkv_node.history.selection import EXACT, GLOB, Selection
from raftkv_node.history.states import State, cluster_state, differ, pairs
from raftkv_node.history.writer import apply_plan, resolve_sent
from raftkv_node.remote.client import Access, RemoteError
from raftkv_node.util.key_text import key_text
from raftkv_node.util.scratch import scratch_directory
from raftkv_node.util.usage import print_error

_REMARKS: Final = {
    LEASED: "Leased keys are skipped, so that no lock returns or vanishes.",
    KEPT: "Kept keys are not in the source. To delete them, make a new plan with --delete.",
    CONFLICT: "Keys with a conflict were changed by another client, and keep that change. To overwrite them, "
    "make a new plan.",
    EXISTS: "Existing keys are skipped because of --create-only.",
    RECREATED: "Re-created Kubernetes objects are skipped. With the old UID, Kubernetes would delete their volumes and "
    "dependents. To replace them anyway, make a new plan with --allow-recreated and without --create-only.",
    TERMINATING: "Kubernetes objects with a deletionTimestamp are skipped, because they would be deleted again. Wait "
    "until the deletion has finished, and choose a revision before it began, which raftkv history KEY shows.",
    REJECTED: "The cluster rejected some writes. Remove the cause, and run the same command again.",
}


def main(arguments: Sequence[str]) -> int:
    """Runs the command and returns the exit code."""
    return run(revert_parser(), arguments, _revert)


def _revert(args: argparse.Namespace, inputs: Inputs) -> int:
    if args.plan is None and (args.apply or args.undo):
        raise ValueError("--apply and --undo require --plan FILE, which keeps the replaced values")
    if args.plan is not None and args.plan.startswith("s3:"):
        raise ValueError("--plan must be a local file")
    path = inputs.enter_context(scratch_directory("plan")) / "plan" if args.plan is None else local_path(args.plan)
    is_new = not (args.undo or path.exists())
    if is_new:
        _create_plan(args, inputs, path)
    with closing(Plan(path)) as plan:
        _check_arguments(args, inputs.keys, plan)
        inputs.keys = Selection(args.names, next((mode for mode in (EXACT, GLOB) if mode in plan.header.switches), ""))
        _check_cluster(path, plan.header, inputs.cluster)
        if args.undo and not plan.is_undo:
            resolve_sent(plan, inputs.cluster)
            plan.begin_undo()
        elif not is_new and not plan.count(*UNFINISHED):
            print_error(f"warning: {path} has no writes left. To revert again, set --plan to a new file")
        if not is_new:
            recheck(plan, inputs.cluster, inputs.progress)
        for warning in () if args.undo else plan_warnings(plan, inputs.keys):
            print_error(f"warning: {warning}")
        written_before = plan.count(WRITTEN)
        if args.apply:
            if not args.undo:
                print_error(f"To undo this revert, run: {_undo_command(plan, path, inputs.cluster.remote.access)}")
            try:
                apply_plan(plan, inputs.cluster, inputs.progress)
            except BaseException:
                print_error("The plan may be partly applied. To complete it, run the same command again.")
                raise
        _report(args, inputs, plan, plan.count(WRITTEN) - written_before)
        return EXIT_FAILED if args.apply and plan.count(CONFLICT, RECREATED, TERMINATING, *UNFINISHED) else 0


def _switches(args: argparse.Namespace) -> list[str]:
    given = {args.mode: args.mode, CREATE_ONLY: args.create_only, ALLOW_RECREATED: args.allow_recreated}
    return [flag for flag, is_set in given.items() if is_set]


def _request(args: argparse.Namespace) -> str:
    """Returns the flags that determine a plan's writes, or an empty string if at most `_switches` are set."""
    given = (args.place, args.source, args.to_revision, args.to_time, args.delete)
    return json.dumps([*given, *_switches(args)]) if any(given) else ""


def _names(keys: Selection) -> str:
    return "\n".join(map(key_text, keys.names))


def _create_plan(args: argparse.Namespace, inputs: Inputs, path: Path) -> None:
    """Compares the source with the cluster. The plan gets its name only when it is complete and accepted."""
    if not (args.place or args.source or args.to_revision or args.to_time):
        raise ValueError("the state to return to is missing; set --to-revision, --from, --source or an existing --plan")
    if args.delete and args.create_only:
        raise ValueError("--delete and --create-only must not be set together")
    if not args.allow_empty_prefix and not all(name.strip(b"*") if args.mode == GLOB else name for name in args.names):
        raise ValueError("PREFIX selects all keys; if that is intended, add --allow-empty-prefix")
    if not path.parent.is_dir():
        raise ValueError(f"--plan: the directory {path.parent} does not exist")
    cluster = inputs.cluster
    with scratch_directory("plan", path.parent) as directory:
        source = inputs.state(args.place, Point(args.to_revision, args.to_time), args.source)
        current = cluster_state(cluster)
        if source.cluster_id not in (0, cluster.cluster_id):
            _refuse_other_cluster(args, source, f"its cluster ID is {source.cluster_id:x}, not {cluster.cluster_id:x}")
        elif not source.cluster_id and source.member_ids.isdisjoint(cluster.member_ids()):
            _refuse_other_cluster(args, source, f"it names no current member of {cluster}")
        elif source.revision > current.revision:
            _refuse_other_cluster(args, source, f"{cluster} is only at revision {current.revision}")
        header = Header(cluster.cluster_id, current.revision, _names(inputs.keys), str(source), _request(args))
        with closing(Plan(directory / "plan", header)) as plan:
            plan.add(_writes(args, inputs, current, source))
            plan.commit()
        if path.exists():
            raise ValueError(f"another command has created {path}; set --plan to a new file")
        Files().rename(directory / "plan", path)
        Files().sync_folder(path.parent)


def _refuse_other_cluster(args: argparse.Namespace, source: State, evidence: str) -> None:
    if not args.allow_other_cluster:
        raise RemoteError(
            f"{source} may come from another cluster: {evidence}. If it is the right data, add --allow-other-cluster"
        )


def _writes(args: argparse.Namespace, inputs: Inputs, current: State, source: State) -> Iterator[Write]:
    unmatched, switches = inputs.keys.names, _switches(args)
    for key, old, new in inputs.progress.counted("comparing keys", pairs(current, source)):
        if unmatched and new is not None:
            unmatched = [name for name in unmatched if not inputs.keys.matches(name, key)]
        if not differ(old, new):
            continue
        if old is not None and new is not None and old.mod_revision == new.mod_revision:
            _refuse_other_cluster(args, source, f"the cluster wrote other data at revision {old.mod_revision}")
        yield planned_write(key, old, new, args.delete, switches)
    if unmatched and not args.allow_empty_source:
        raise RemoteError(
            f'{source} has no key for "{key_text(unmatched[0])}". Check that name and the revision, or add '
            "--allow-empty-source"
        )


def _check_arguments(args: argparse.Namespace, keys: Selection, plan: Plan) -> None:
    header = plan.header
    has_other_flags = _request(args) not in ("", header.request) or not set(_switches(args)) <= set(header.switches)
    if header.prefix != _names(keys) or has_other_flags:
        made_for = " ".join([*(f'"{name}"' for name in header.prefix.split("\n")), *header.switches])
        raise ValueError(
            f"{args.plan} was made with other arguments, to revert {made_for} to {header.source}; set --plan "
            "to a new file"
        )
    if plan.is_undo and not args.undo:
        raise ValueError(f"an undo of {args.plan} has begun; complete it with --undo, or set --plan to a new file")


def _check_cluster(path: Path, header: Header, cluster: Cluster) -> None:
    if header.cluster_id != cluster.cluster_id or header.revision > cluster.revision():
        raise RemoteError(
            f"{path} belongs to cluster {header.cluster_id:x} at revision {header.revision} or later, not to "
            f"{cluster}; correct --endpoints"
        )


def _undo_command(plan: Plan, path: Path, access: Access) -> str:
    """Returns a shell command. It prompts for a password that was not given as a file."""
    files = {
        "plan": path,
        "cacert": access.cacert,
        "cert": access.cert,
        "key": access.key,
        "password-file": access.password,
    }
    names = (rf"\x2d{name[1:]}" if name.startswith("-") else name for name in plan.header.prefix.split("\n"))
    return shlex.join(
        [
            *("raftkv", "revert", *names, "--undo", "--apply"),
            f"--endpoints={','.join(access.endpoints)}",
            *([f"--user={access.user}"] if access.user else []),
            *(f"--{flag}={file.absolute()}" for flag, file in files.items() if isinstance(file, Path)),
        ]
    )


def _report(args: argparse.Namespace, inputs: Inputs, plan: Plan, written: int) -> None:
    writes = inputs.progress.counted("listing keys", plan.writes())
    if args.json:
        document, counts = JsonList("keys"), Counter[str]()
        for write in writes:
            status = REJECTED if write.error else write.status
            counts[status] += 1
            values = {"old": encoded(write.old), "new": encoded(write.new)} if args.values else {}
            outcome = {"change": write.action, "status": status, "error": write.error or None}
            document.add({**key_fields(write.key), **outcome, **values})
        document.finish({"source": plan.header.source, "counts": counts, "written_now": written})
        return
    title = "Undo of the revert" if plan.is_undo else "Revert"
    print(f"{title} of {inputs.keys} in {inputs.cluster} to {plan.header.source}:")
    summary = Summary(args.values)
    for write in writes:
        kind = {PENDING: write.action, WRITTEN: f"{write.action}d"}.get(write.status, write.status)
        summary.add(REJECTED if write.error else kind, write.key, write.error)
        if args.values and write.status not in (LEASED, KEPT, EXISTS):
            print_value_diff(write.key, write.old, write.new)
    summary.finish()
    print(*(remark for status, remark in _REMARKS.items() if status in summary.counts), LIMITS, sep="\n")
    if args.apply:
        print(f"Keys written by this run: {written:,}")
    else:
        print(f"Nothing was written. To apply this plan, add --apply{'' if args.plan else ' --plan=FILE'}.")
