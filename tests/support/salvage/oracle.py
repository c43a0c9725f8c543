"""Compares the snapshot and the report of a salvage with the data that was written (D33)."""

from __future__ import annotations

from pathlib import Path

from raftkv_node.backup.etcd_file import SnapshotFile
from raftkv_node.pb.kv_pb2 import KeyValue
from raftkv_node.salvage.report import Finding, Kind, Report

BY_NAME = (Kind.MISSING, Kind.OUTDATED, Kind.NOT_REPLAYED)


def keys_of(path: Path) -> dict[bytes, KeyValue]:
    """Returns the current keys of a snapshot."""
    records = (KeyValue.FromString(data) for _, data in SnapshotFile(path, has_digest=True).records())
    return {key: kv for key, kv in {kv.key: kv for kv in records}.items() if kv.version}


def _covers(finding: Finding, key: bytes, changed_at: int) -> bool:
    if finding.kind in BY_NAME:
        return key == finding.key or finding.key <= key < finding.range_end
    return {
        Kind.UNKNOWN_KEY: changed_at <= finding.revision,
        Kind.LATER_WRITES: changed_at > finding.revision,
        Kind.UNVERIFIED: "Any key" in finding.message,
    }.get(finding.kind, False)


def check_salvage(path: Path, report: Report, history: set[tuple[int, bytes, bytes]]) -> str:
    """Checks that each key is right or is covered by the report, and returns the name of the outcome.

    `history` has the revision, key and value of every write. A deletion has an empty value.
    """
    snapshot, found = SnapshotFile(path), keys_of(path)
    assert snapshot.compact_revision == snapshot.revision > max(history)[0], "watchers would not resync"
    assert {(kv.mod_revision, key, kv.value) for key, kv in found.items()} <= history, "a value was never written"
    assert {kv.lease for kv in found.values()} <= {0, *(lease for lease, _, _ in snapshot.leases())}
    newest = {key: (revision, value) for revision, key, value in sorted(history)}
    wrong = [key for key, (_, value) in newest.items() if found.get(key, KeyValue()).value != value]
    for key in wrong:
        changed_at = newest[key][0]
        # The report warns that the name of a missing key may itself be damaged.
        is_misnamed = key not in found and any(
            (finding.kind, finding.revision) == (Kind.MISSING, changed_at) for finding in report.findings
        )
        assert is_misnamed or any(_covers(finding, key, changed_at) for finding in report.findings), (key, report)
    if not wrong:
        return "all keys, with a warning" if report.affects_current_data else "all keys"
    named = {finding.key for finding in report.findings if finding.kind in BY_NAME}
    return "lost keys are named" if named.issuperset(wrong) else "lost keys are reported as unknown"
