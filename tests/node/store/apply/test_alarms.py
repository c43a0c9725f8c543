"""Alarms reject writes in log order, and survive restarts and snapshots."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.configuration import initial_configuration
from raftkv_node.store.apply.alarms import MAX_ACTIVE_ALARMS
from raftkv_node.store.backend.schema import ALARMS_KEY, SECOND_VERSION
from raftkv_node.store.backend.snapshot import SnapshotSink, SnapshotSource
from raftkv_node.store.errors import CORRUPT, NO_SPACE, TOO_MANY_REQUESTS, StoreCorrupt

from tests.support.store.driver import CLUSTER, TERM, Driver

Alarm = rpc_pb2.AlarmRequest


def alarm(action: Alarm.AlarmAction.ValueType, member: int = 1, kind: str = "NOSPACE") -> rpc_pb2.AlarmRequest:
    return Alarm(action=action, memberID=member, alarm=kind)


def test_within_one_raft_entry_only_writes_applied_while_the_nospace_alarm_is_active_are_rejected(
    driver: Driver,
) -> None:
    put = rpc_pb2.PutRequest(key=b"k", value=b"v")
    answers = driver.apply(put, alarm(Alarm.ACTIVATE), put, alarm(Alarm.DEACTIVATE), put)
    assert answers[2] == NO_SPACE
    assert [answers[at].header.revision for at in (0, 1, 4)] == [2, 2, 3]
    assert [one.memberID for one in answers[1].alarms] == [1]


def test_corrupt_alarm_takes_precedence_over_nospace_and_alarm_type_none_is_ignored(driver: Driver) -> None:
    driver.apply(alarm(Alarm.ACTIVATE), alarm(Alarm.ACTIVATE, kind="CORRUPT"), alarm(Alarm.ACTIVATE, 2, "NONE"))
    assert len(driver.store.alarms.raised) == 2
    assert (driver.put(b"k"), driver.delete(b"k")) == (CORRUPT, CORRUPT)


def test_alarms_survive_restarts_and_snapshots(make_driver: Callable[..., Driver], tmp_path: Path) -> None:
    driver = make_driver()
    driver.apply(alarm(Alarm.ACTIVATE), alarm(Alarm.ACTIVATE, 7, "CORRUPT"))
    driver.commit()
    raised = dict(driver.store.alarms.raised)
    assert len(raised) == 2
    driver = driver.reopen()
    assert driver.store.alarms.raised == raised
    assert driver.store.backend.contents.version == SECOND_VERSION, "a release without alarms would respond incorrectly"
    source = SnapshotSource(driver.store.backend, CLUSTER, initial_configuration([1]).encode())
    sink = SnapshotSink(tmp_path / "taken", CLUSTER, 1 << 30)
    sink.feed(source.read(1 << 30))
    sink.finish()
    taken, other = make_driver("taken"), make_driver("other")
    other.store.replace(taken.store).close()
    assert other.store.alarms.raised == raised


def test_removing_a_member_clears_its_alarms(driver: Driver) -> None:
    driver.apply(alarm(Alarm.ACTIVATE), alarm(Alarm.ACTIVATE, 7))
    driver.store.apply_configuration(driver.index + 1, TERM, b"x", [7])
    driver.commit()
    assert list(driver.reopen().store.alarms.raised) == [(rpc_pb2.NOSPACE, 1)]


@pytest.mark.slow
def test_number_of_active_alarms_is_limited(driver: Driver) -> None:
    answers = driver.apply(*[alarm(Alarm.ACTIVATE, member) for member in range(MAX_ACTIVE_ALARMS + 1)])
    assert answers.index(TOO_MANY_REQUESTS) == MAX_ACTIVE_ALARMS
    assert driver.apply(alarm(Alarm.ACTIVATE, 5))[0].alarms


def test_malformed_stored_alarms_are_reported_as_corruption(make_driver: Callable[..., Driver]) -> None:
    driver = make_driver()
    backend = driver.store.backend
    with backend.env.begin(write=True, db=backend.database.tables[b"meta"]) as txn:
        txn.put(ALARMS_KEY, b"short")
    with pytest.raises(StoreCorrupt, match="cannot be read"):
        driver.reopen()
