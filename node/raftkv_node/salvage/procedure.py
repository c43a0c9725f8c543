"""Runs a salvage: chooses the state to start from, replays the log in a scratch backend, and writes the snapshot."""

from __future__ import annotations

import gc
import io
import os
from collections.abc import Iterable
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from raftkv_node.adr import commands as log_commands
from raftkv_node.adr.errors import EXIT_ABSENT, EXIT_MISMATCH, EXIT_PROVEN_LOST, Refused, Unusable
from raftkv_node.adr.feature_level import read_feature_level
from raftkv_node.adr.manifest import ManifestInvalid, read_manifest
from raftkv_node.adr.options import SEGMENT_DIRECTORY
from raftkv_node.adr.ring_directories import lock
from raftkv_node.adr.ring_file import RING_SUFFIX
from raftkv_node.backup.databases import map_bytes, open_store
from raftkv_node.backup.etcd_file import write_snapshot
from raftkv_node.backup.storage.directory import DirectoryStorage
from raftkv_node.salvage import accounts
from raftkv_node.salvage.base import Base
from raftkv_node.salvage.commits import Commit, Items, find_commits
from raftkv_node.salvage.log import SalvagedLog
from raftkv_node.salvage.replay import misses_revocation, replay
from raftkv_node.salvage.report import Finding, Kind, Report
from raftkv_node.server.consensus.failed_entry import EntryFailed
from raftkv_node.server.datadir import identity
from raftkv_node.server.datadir.dispute import StoredDispute
from raftkv_node.store.auth.state import ENABLED_KEY
from raftkv_node.store.backend import install, schema
from raftkv_node.store.backend.environment import Database
from raftkv_node.store.backend.pages import PageFile
from raftkv_node.store.backend.writer import TRANSACTION_BYTES
from raftkv_node.store.encoding import LEASE, LEASE_ID, MASK64
from raftkv_node.store.lease.missing import (
    MISSING_LEASE_SECONDS,
    orphaned_keys,
    regrant_message,
)
from raftkv_node.util.revisions import check_clock, raised_revision
from raftkv_node.util.scratch import scratch_directory


def password_path(output: Path) -> Path:
    return output.with_name(output.name + ".root-password")


def salvage(
    data_dir: Path,
    output: Path,
    *,
    adr_path: Path | None = None,
    drain_dir: Path | None = None,
    accept_data_loss: bool = False,
) -> Report:
    """Writes the snapshot `output`, unless current data may be affected and that loss is not accepted.

    Raises `LogError`, `StoreError`, `UnusableClock`, `OSError` or `lmdb.Error`.
    """
    check_clock()
    report = Report()
    with ExitStack() as stack:
        log = _read_log(data_dir, adr_path, drain_dir, stack)
        dispute = StoredDispute(data_dir, log.member_id)
        if dispute.read_error:
            report.add(Kind.UNVERIFIED, "the record of a dispute is unreadable. Any key of this member may be wrong")
        elif dispute.doubts_own_data():
            report.add(Kind.UNVERIFIED, "the members hold different data. Any key of this member may be wrong")
        commits = []
        for directory in (data_dir / install.BACKEND, data_dir / install.COMPLETE):
            with suppress(FileNotFoundError):
                file = stack.enter_context((directory / schema.DATA_FILE).open("rb"))
                commits += find_commits(PageFile(file.fileno()), directory)
        if not commits and not log.reach(0, 0):
            raise Unusable(f"{data_dir} has no database and no complete log: check the path, or restore a backup")
        commits.sort(key=lambda commit: -commit.index)
        if commits and log.last_index < commits[0].index:
            log.open_end = log.open_end or "the log is older than the database"
        scratch = stack.enter_context(scratch_directory("salvage", output.parent))
        earlier_findings = list(report.findings)
        try:
            password = _build(scratch, commits, log, report)
        except EntryFailed as failed:  # The entry is partly applied, so the state before it must be built again.
            report = Report(earlier_findings)
            scratch.joinpath(schema.DATA_FILE).unlink()
            failed.__traceback__ = failed.__cause__ = failed.__context__ = None  # They hold the first store's index.
            gc.collect()
            password = _build(scratch, commits, log, report, failed)
        if password:
            report.add(Kind.AUTH, f"root gets a new password, which is saved as {password_path(output)}")
        if accept_data_loss or not report.affects_current_data:
            storage = DirectoryStorage(output.parent)
            with storage.staged(output.name) as staged:
                write_snapshot(scratch, staged)
                if password:
                    storage.put(password_path(output).name, io.BytesIO(f"{password}\n".encode()))
            report.written = True
    return report


def _read_log(data_dir: Path, adr_path: Path | None, drain_dir: Path | None, stack: ExitStack) -> SalvagedLog:
    """Locks the data directory until `stack` is closed, and reads the log."""
    lines: list[str] = []
    code = log_commands.verify(data_dir, adr_path, lines.append, drain_dir)  # It takes the lock itself.
    stack.callback(os.close, lock(data_dir, "data directory"))
    manifest, founding = None, b""
    with suppress(Refused, OSError):
        read_feature_level(data_dir)
    try:
        manifest = read_manifest(data_dir)
    except PermissionError:
        raise
    except (ManifestInvalid, OSError):
        pass
    with suppress(identity.IdentityError, OSError):
        founding = identity.Identity.decode((data_dir / identity.FILE_NAME).read_bytes()).founding
    log = SalvagedLog(manifest, drain_dir or data_dir / SEGMENT_DIRECTORY, adr_path, founding)
    # Only the decision table can tell that a readable log buffer is outdated, for example after a power failure.
    if code in (EXIT_ABSENT, EXIT_PROVEN_LOST, EXIT_MISMATCH) or (code and RING_SUFFIX in lines[-1]):
        log.open_end = log.open_end or "the log may be incomplete, as `raftkv adr verify` explains"
    return log


def _choose_base(commits: list[Commit], log: SalvagedLog) -> Base | None:
    """Returns the commit from which the least is lost, or None to replay the log from its first entry."""
    newest = commits[0].index if commits and commits[0].meta else log.last_index
    best = None
    for commit in commits:
        if best is not None and best.can_replay and log.reach(commit.index, commit.term) < newest:
            continue
        base = Base(commit, log)
        if base.is_exact and commit.is_named and log.reach(commit.index, commit.term) >= newest:
            return base
        if best is None or (base.can_replay, base.is_exact) > (best.can_replay, best.is_exact):
            best = base
    is_useless = best is not None and not best.commit.meta and best.records.newest_revision == 1
    return None if log.reach(0, 0) >= (1 if is_useless else max(newest, 1)) else best


def _build(
    scratch: Path, commits: list[Commit], log: SalvagedLog, report: Report, failed: EntryFailed | None = None
) -> str:
    """Creates the backend of the snapshot in `scratch`. Returns the new password of root, if it needs one."""
    base = _choose_base(commits, log)
    if base is None:
        report.add(Kind.NOTE, "the database does not verify, so the log is replayed from its first entry")
    else:
        _write(scratch, base.contents(report))
    auth = base.accounts if base is not None else Items({}, {})
    with closing(open_store(scratch, start_thread=False)) as store:
        store.set_durable_index(store.applied_index)
        replay(store, base, log, report, failed)
        while store.backend.commit_now():
            pass
        if store.failed is not None:
            raise store.failed
        stored = dict(store.backend.contents.load_accounts())
    if base is not None:
        base.report(report, store)
    if store.following.loading:
        report.add(Kind.UNVERIFIED, "the replica cluster was still loading its source. Any key may be missing")
    auth = auth._replace(intact=stored)
    if commits and store.applied_index < commits[0].index:  # An older state may grant access that was revoked.
        auth = accounts.readable(commits[0].accounts)
    if misses_revocation(store, log, accounts.may_be_enabled(auth)):
        auth = accounts.LOST
    has_lost_entries = bool(log.open_end) or log.reach(store.applied_index, store.applied_term) < log.last_index
    kept, password = accounts.close(auth, report, has_lost_entries)
    if ENABLED_KEY not in kept and (has_lost_entries or not log.is_sole_voter):
        message = "authentication is disabled in the snapshot. If the cluster used it, enable it before clients connect"
        report.findings.append(Finding(Kind.LATER_WRITES, message, revision=store.revision))
    report.keys, report.salvaged_revision = store.keys_total, store.revision
    report.snapshot_revision = bumped = raised_revision(store.revision)
    changes = [(b"accounts", key, kept.get(key)) for key in stored | kept]
    changes += [(schema.REVISIONS_TABLE, rid, None) for rid, _ in store.following.staged]
    for lease in store.leases.orphans:
        for key in orphaned_keys(store.mvcc, lease):
            report.findings.append(Finding(Kind.LEASE, regrant_message(lease), key))
            changes.append((b"leases", LEASE_ID.pack(lease & MASK64), LEASE.pack(MISSING_LEASE_SECONDS, 0, 0)))
    _write(scratch, [*changes, (schema.META_TABLE, schema.REVISION_KEY, schema.REVISIONS.pack(bumped, bumped))])
    return password


def _write(directory: Path, changes: Iterable[tuple[bytes, bytes, bytes | None]]) -> None:
    """Writes a table, key and value for each change to a backend without checksums. None deletes the key."""
    database, pending_bytes = Database(directory, map_bytes()), 0
    with database.env as env:
        txn = env.begin(write=True)
        for table, key, value in changes:
            if value is None:
                txn.delete(key, db=database.tables[table])
            else:
                txn.put(key, value, db=database.tables[table])
                pending_bytes += len(key) + len(value)
            if pending_bytes >= TRANSACTION_BYTES:
                txn.commit()
                txn, pending_bytes = env.begin(write=True), 0
        txn.commit()
