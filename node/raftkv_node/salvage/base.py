"""The state to which the log is applied: the verified part of one commit."""

from __future__ import annotations

from collections.abc import Iterator

from raftkv_node.pb.rpc_pb2 import PutRequest
from raftkv_node.salvage import accounts
from raftkv_node.salvage.commits import Commit
from raftkv_node.salvage.log import SalvagedLog
from raftkv_node.salvage.losses import Losses
from raftkv_node.salvage.records import Records
from raftkv_node.salvage.report import Finding, Kind, Report
from raftkv_node.salvage.requests import operations_of, puts_of
from raftkv_node.store import commands
from raftkv_node.store.backend import schema
from raftkv_node.store.encoding import LEASE, LEASE_ID, MASK64, is_tombstone, main_of, record_key, record_lease
from raftkv_node.store.lease.missing import (
    MISSING_LEASE_SECONDS,
    regrant_message,
)
from raftkv_node.store.store import Store

_INDEPENDENT_KINDS = frozenset(
    (commands.CALLER, commands.TIME, commands.COPY_LIMIT, commands.MEMBER_ATTRIBUTES, commands.AUTOMATIC_ALARM)
) | {commands.LOG_IN, commands.LEASE_CHECKPOINT}
"""Commands that change no key, user or granted TTL."""


class Base:
    """The verified contents of a commit, and the knowledge of what they lack."""

    def __init__(self, commit: Commit, log: SalvagedLog) -> None:
        self.commit, self.records = commit, Records(commit)
        self.records.rebuild_from(puts_of(log.entries(0)))
        self.losses = Losses(self.records, commit.compact_revision)
        self.accounts = accounts.readable(commit.accounts)
        self.can_replay = bool(commit.meta) and (self.records.is_list_intact or commit.predates_checksums)
        """Whether the set of records is known to be that of the commit's index."""
        self.revision = commit.revision
        if not self.can_replay:
            self.revision = max(commit.revision, self.records.newest_revision, *map(main_of, self.records.remains))
        self._has_leases = commit.leases.is_intact
        self.is_exact = (
            self.can_replay
            and self.records.is_list_intact
            and self._has_leases
            and self.accounts.is_intact
            and not self.losses.affects_current_data
        )

    def contents(self, report: Report) -> Iterator[tuple[bytes, bytes, bytes]]:
        """Yields the table, key and value of everything in a backend with this state. Reports the lost leases."""
        commit = self.commit
        sizes = LEASE_ID.size, LEASE.size
        leases = {key: value for key, value in commit.leases.intact.items() if (len(key), len(value)) == sizes}
        replaced = {}
        if not self._has_leases:
            report.add(Kind.LEASE, "leases are damaged. Those without keys are dropped")
        for rid, data in self.records.current(self.revision):
            yield schema.REVISIONS_TABLE, rid, data
            lease = 0 if is_tombstone(rid) or main_of(rid) > self.revision else record_lease(data) & MASK64
            # An exact state is replayed as the member had it, even with a missing lease.
            if lease and LEASE_ID.pack(lease) not in leases and not self.is_exact:
                replaced[LEASE_ID.pack(lease)], self._has_leases = LEASE.pack(MISSING_LEASE_SECONDS, 0, 0), False
                report.findings.append(Finding(Kind.LEASE, regrant_message(lease), record_key(data)))
        meta = commit.meta | {
            schema.VERSION_KEY: schema.VERSION.pack(schema.QUOTAS_VERSION),  # It has no stored checksums.
            schema.REVISION_KEY: schema.REVISIONS.pack(self.revision, commit.compact_revision),
        }
        tables = {schema.META_TABLE: meta, b"leases": leases | replaced, b"accounts": self.accounts.intact}
        yield from ((table, *item) for table, items in tables.items() for item in sorted(items.items()))

    def report(self, report: Report, store: Store) -> None:
        """Adds the findings about the database. `store` has the state after the replay."""
        commit = self.commit
        if commit.predates_checksums:
            report.add(Kind.UNVERIFIED, "the database has no checksums yet. Any key, lease, user or role may be wrong")
        elif not self.can_replay:
            lost = "the list of records is" if commit.meta else "the current revision and the quotas are"
            report.add(Kind.UNVERIFIED, f"{lost} lost. Any key may be missing, be outdated or have been deleted")
        elif not commit.is_named:
            report.add(Kind.UNVERIFIED, "the database's meta pages are unusable. Its contents were found by a search")
        for finding in self.losses.findings:
            entry = store.mvcc.index.entries.get(finding.key)
            if finding.kind is not Kind.NOTE and entry is not None and entry.main > self.revision:
                message = f"{finding.message}. The log has a later value, which is kept with an uncertain version"
                finding = Finding(finding.kind, message, finding.key, revision=finding.revision)
            report.findings.append(finding)

    def decides(self, kind: int, payload: bytes, store: Store) -> bool:
        """Returns whether a command is certain to have the effect on `store` that it had on the undamaged member.

        That includes whether it consumes a revision, because later commands compare revisions.
        """
        if kind in _INDEPENDENT_KINDS:
            return True
        lacks_records = self.losses.affects_current_data
        if not self.accounts.is_intact and (kind in commands.AUTH_KINDS or accounts.may_be_enabled(self.accounts)):
            return False
        if kind in commands.LEASE_KINDS or kind == commands.FOLLOW:
            is_grant = kind in (commands.LEASE_GRANT, commands.LEASE_GRANT_WITH_ID)
            return self._has_leases and (is_grant or not lacks_records)
        for op in operations_of(kind, payload) if lacks_records or not self._has_leases else ():
            if not isinstance(op, PutRequest):
                if self.losses.is_uncertain(op.key, op.range_end):
                    return False
            elif (
                (op.lease and not self._has_leases)
                # Quotas, and the permission to use a lease, depend on other keys.
                or (lacks_records and (store.quotas.active or (op.lease and store.accounts.enabled)))
                or ((op.ignore_value or op.ignore_lease) and self.losses.is_uncertain(op.key))
            ):
                return False
        return True
