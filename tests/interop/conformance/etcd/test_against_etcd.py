"""Compares RaftKV's responses with etcd's for a few thousand operations. `make conformance` runs many more."""

from __future__ import annotations

from pathlib import Path

import pytest
from raftkv_node.pb import rpc_pb2

from tests.interop.conformance.etcd.known_differences import Mismatch, explanation
from tests.interop.conformance.etcd.responses import differences
from tests.interop.conformance.etcd.run import compare, pair
from tests.interop.conformance.etcd.servers import Answer
from tests.interop.conformance.etcd.shrinking import minimal_subset


@pytest.mark.slow
@pytest.mark.parametrize("operations", [1500, pytest.param(5000, marks=pytest.mark.long)])
def test_random_operations_get_the_same_responses_as_from_etcd(tmp_path: Path, operations: int) -> None:
    with pair(tmp_path) as both:
        assert not compare(both, seed=1, operations=operations)


def test_a_differing_response_is_reported_with_its_field_path() -> None:
    answers = [Answer([rpc_pb2.RangeResponse(kvs=[{"key": b"k", "version": version}], count=1)]) for version in (1, 2)]
    assert differences(*answers) == [("answer[0].kvs[0].version", 1, 2)]
    assert explanation(Mismatch(rpc_pb2.RangeRequest(key=b"k"), *answers, differences(*answers))) is None


def test_shrinking_keeps_only_the_operations_that_reproduce_a_difference() -> None:
    assert minimal_subset(range(100), lambda tried: {3, 50, 99} <= set(tried)) == [3, 50, 99]
    assert minimal_subset([7], lambda _: True) == [7]
