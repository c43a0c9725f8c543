"""A deletion of very many keys holds up what is applied behind it, and nothing else."""

from __future__ import annotations

import io
from pathlib import Path

import pytest
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.member import member as member_module
from raftkv_node.store.apply import delete_range

from tests.support.adr.faults import FaultyDisk
from tests.support.server.single_member import Lone

KEYS = 2 * delete_range.PREPARED_KEYS


@pytest.mark.interpreted("sets a limit of its own")
def test_turns_go_on_while_very_many_keys_are_deleted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_module, "APPLY_BUDGET_SECONDS", 0.0)  # a turn does the least it can
    lone = Lone(tmp_path, FaultyDisk(), io.StringIO())
    answers = lone.engine.answers

    def call(method: int, request: rpc_pb2.PutRequest | rpc_pb2.RangeRequest | rpc_pb2.DeleteRangeRequest) -> int:
        lone.calls += 1
        lone.keys.handle(method, [lone.calls], [request.SerializeToString()], lone.now)
        return lone.calls

    def turn() -> bool:
        left = lone.member.advance(lone.now)
        lone.keys.serve(0.0)
        lone.answers.flush()
        return left

    puts = [call(Method.PUT, rpc_pb2.PutRequest(key=b"d%05d" % number, value=b"v")) for number in range(KEYS)]
    while not answers.keys() >= set(puts):
        turn()
    deleted = call(Method.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"d", range_end=b"e"))
    turn()
    behind = call(Method.PUT, rpc_pb2.PutRequest(key=b"behind", value=b"v"))
    read = 0
    while turn() and deleted not in answers:
        assert behind not in answers
        count = call(Method.RANGE, rpc_pb2.RangeRequest(key=b"d", range_end=b"e", count_only=True, serializable=True))
        lone.keys.serve(0.0)
        lone.answers.flush()
        assert rpc_pb2.RangeResponse.FromString(answers[count]).count == KEYS
        read += 1
    assert read >= KEYS // delete_range.SLICE_KEYS - 2
    while behind not in answers:
        turn()
    assert rpc_pb2.DeleteRangeResponse.FromString(answers[deleted]).deleted == KEYS
    assert lone.member.store.keys_total == 1
    lone.close()
