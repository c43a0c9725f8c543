"""Applies the log to the salvaged state, and reports the entries that are not applied or may be uncommitted.

The replay ends at the first entry that is missing, that cannot be applied, or whose effect depends on lost data.
Skipping that entry would shift all later revisions, and could apply writes whose conditions never held.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import takewhile

from raftkv_node.pb.rpc_pb2 import Compare, DeleteRangeRequest
from raftkv_node.raft.types import Entry
from raftkv_node.salvage.base import Base
from raftkv_node.salvage.log import SalvagedLog
from raftkv_node.salvage.report import Finding, Kind, Report
from raftkv_node.salvage.requests import commands_of, decode, operations_of
from raftkv_node.server.consensus.applier import apply_offline
from raftkv_node.server.consensus.failed_entry import EntryFailed, raise_for
from raftkv_node.store import commands
from raftkv_node.store.lease.apply import named_leases
from raftkv_node.store.store import Store

_SUBJECTS = {
    **dict.fromkeys(commands.LEASE_KINDS - {commands.LEASE_CHECKPOINT}, "leases"),
    **dict.fromkeys(commands.AUTH_KINDS - {commands.LOG_IN}, "users, roles or authentication"),
    **dict.fromkeys(commands.QUOTA_KINDS, "quotas"),
    commands.FOLLOW: "any key that the source cluster has changed",
}
_REVOKING_KINDS = commands.AUTH_KINDS - {commands.LOG_IN, commands.USER_ADD, commands.ROLE_ADD}


def replay(store: Store, base: Base | None, log: SalvagedLog, report: Report, failed: EntryFailed | None) -> None:
    """Applies as much of the log as is certain. `base` is None for the empty state before the first entry.

    Raises `EntryFailed`. The store is then unusable, and the caller starts again with that error as `failed`.
    """
    first = store.applied_index
    last = log.reach(first, store.applied_term) if base is None or base.can_replay else first
    if failed is not None:
        last = min(last, failed.index - 1)
        report.add(Kind.NOT_REPLAYED, f"{failed.problem}. The snapshot has the state before that entry")
    for entry in takewhile(lambda entry: entry.index <= last, log.entries(first)):
        try:
            if base is not None and not _is_certain(entry, base, store):
                break
            if entry.index > log.commit_index and not log.is_sole_voter:  # A sole voter commits its whole log.
                report.findings += _effects([entry], Kind.UNCOMMITTED, "is included but may be uncommitted", store)
            apply_offline(store, entry)
        except Exception as error:
            raise_for(entry, error)
        while store.backpressure or store.compacting:
            if not store.background():
                store.backend.commit_now()
            if store.failed is not None:
                raise store.failed
    index = store.applied_index
    report.replayed_entries = index - first
    if index < last:
        report.add(Kind.NOTE, f"the replay ends before log entry {index + 1}, whose effect depends on lost data")
    report.findings += _effects(log.entries(index), Kind.NOT_REPLAYED, "is not replayed", store)
    if (unknown := next((entry for entry in log.entries(index) if decode(entry) is None), None)) is not None:
        log.open_end = log.open_end or f"log entry {unknown.index} cannot be decoded"  # It counts as lost.
    reasons = [log.open_end] if log.open_end else []
    if (reach := log.reach(index, store.applied_term)) < log.last_index:
        reasons.append(f"log entry {reach + 1} of {log.last_index} is lost")
    if not log.is_sole_voter:
        reasons.append("other members may have a longer log")
    for reason in reasons:
        message = f"{reason}. Changes to any key, user or role after revision {store.revision} may be missing"
        report.findings.append(Finding(Kind.LATER_WRITES, message, revision=store.revision))


def _is_certain(entry: Entry, base: Base, store: Store) -> bool:
    if base.is_exact:
        return True
    batch = commands_of(entry)
    # All commands are judged by the state before the entry, which these commands change for those after them.
    changes_rules = any(kind in (commands.AUTH_ENABLE, commands.QUOTA_SET) for kind, _ in batch[:-1])
    return not (changes_rules and base.losses.affects_current_data) and all(base.decides(*one, store) for one in batch)


def _effects(entries: Iterable[Entry], kind: Kind, state: str, store: Store) -> Iterable[Finding]:
    """Returns one finding for each key, range or other subject that the entries may change."""
    found: dict[tuple[str, bytes, bytes], int] = {}
    for entry in entries:
        for command, payload in commands_of(entry):
            if command in _SUBJECTS:
                found[f"change {_SUBJECTS[command]}", b"", b""] = entry.index
            if command in (commands.LEASE_REVOKE, commands.LEASE_EXPIRE):
                for lease in named_leases(command, payload):
                    found.update((("delete it", key, b""), entry.index) for key in store.leases.keys(lease))
            for op in operations_of(command, payload):
                if isinstance(op, DeleteRangeRequest):
                    found["delete it", op.key, op.range_end] = entry.index
                elif not isinstance(op, Compare):
                    found["write it", op.key, b""] = entry.index
    return (
        Finding(kind, f"log entry {index}, which may {effect}, {state}", key, range_end)
        for (effect, key, range_end), index in found.items()
    )


def misses_revocation(store: Store, log: SalvagedLog, is_enabled: bool) -> bool:
    """Returns whether the entries that were not replayed show that `store` may grant access that had been revoked."""
    revision = store.accounts.revision
    for entry in log.entries(store.applied_index):
        for kind, payload in commands_of(entry):
            if kind == commands.AUTH_ENABLE or (is_enabled and kind in _REVOKING_KINDS):
                return True
            revision += kind in (commands.USER_ADD, commands.ROLE_ADD)
            # A caller is evidence of the auth state, even if the entry that changed it is lost.
            if kind == commands.CALLER and payload and (not is_enabled or int.from_bytes(payload[:8]) > revision):
                return True
    return False
