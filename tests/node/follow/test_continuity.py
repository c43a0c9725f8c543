"""A replica cluster continues only from a source that has its history.

A history has one character for each revision from 2 on. A lowercase letter is a put of that key, an uppercase letter
is its deletion, and a dash is a record that was compacted.
"""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from raftkv_node.follow.continuity import Diverged, check_snapshot_continues, check_staged
from raftkv_node.follow.target import Overtaken
from raftkv_node.pb.admin_pb2 import FollowState
from raftkv_node.pb.kv_pb2 import KeyValue
from raftkv_node.store.apply.replica_cluster import record_digests
from raftkv_node.store.encoding import record_id

from tests.support.backup.records import Content


def records(history):
    return [
        (record_id(revision, tombstone=key.isupper()), KeyValue(key=key.lower().encode()).SerializeToString())
        for revision, key in enumerate(history, 2)
        if key != "-"
    ]


def snapshot(history, compacted=0):
    return Content(records(history), len(history) + 1, compacted)


def replica(history, compacted=0):
    held = records(history)
    state = FollowState(
        position=held[-1][0] if held else bytes(12), revision=len(history) + 1, compact_revision=compacted
    )
    return SimpleNamespace(
        state=state,
        fetch_state=lambda: state,
        records=lambda start=b"": (record_digests(record) for record in held if record[0] >= start),
        remote=SimpleNamespace(access=SimpleNamespace(name="the replica")),
    )


@pytest.mark.parametrize(
    ("source", "target", "problem"),
    [
        (snapshot("abc"), replica("ab"), ""),
        (snapshot("-ba", 4), replica("ab"), ""),
        (snapshot("-b-", 4), replica("ab"), ""),
        (snapshot("aab"), replica("-ab", 3), ""),
        (snapshot("aAb"), replica("--b", 4), ""),
        (snapshot("a"), replica("ab"), "ends at revision 2"),
        (snapshot("ac"), replica("ab"), "revision 3 differs"),
        (snapshot("ab"), replica("-b"), "revision 2 differs"),
        (snapshot("-b"), replica("ab", 3), "revision 2 differs"),
        (snapshot("ab"), replica("-b", 3), "1 keys"),
        (snapshot("a-b", 4), replica("aab"), "1 keys"),
        (snapshot("aAb"), replica("a-b", 4), "1 keys"),
    ],
)
def test_a_snapshot_may_differ_from_the_replica_only_by_compactions_and_later_writes(tmp_path, source, target, problem):
    with pytest.raises(Diverged, match=problem) if problem else nullcontext():
        check_snapshot_continues(source, target, tmp_path)


@pytest.mark.parametrize("later", [replica("abc"), replica("ab", 3)])
def test_a_replica_that_changes_during_the_comparison_is_not_reported_as_diverged(tmp_path, later):
    target = replica("ab")
    target.fetch_state = later.fetch_state
    with pytest.raises(Overtaken):
        check_snapshot_continues(snapshot("ac"), target, tmp_path)


def test_an_incomplete_revision_must_match_the_source():
    target = replica("ab")
    target.state.revision = 2
    check_staged(target, records("abc"))
    with pytest.raises(Diverged, match="revision 3 differs"):
        check_staged(target, records("ac"))


def test_an_empty_replica_is_not_asked_for_its_records(tmp_path):
    target = replica("")
    del target.records
    check_snapshot_continues(snapshot("ab"), target, tmp_path)
