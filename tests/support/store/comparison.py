"""Runs the same operations on the store and on its model, and compares the results."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.encoding import main_of, record_key
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.mvcc.compaction import PendingCompaction

from tests.support.store.driver import TERM, Driver, Expiry, TtlCheckpoint
from tests.support.store.model import Model, usage

SETTINGS = settings(
    max_examples=150, deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large]
)


def plain(answer: Any) -> Any:
    """Returns the response without the fields that the model lacks: cluster, member and term in the outer header."""
    if isinstance(answer, PendingCompaction):
        answer = rpc_pb2.CompactionResponse.FromString(answer.response)
    if hasattr(answer, "header"):
        assert answer.header.cluster_id and answer.header.member_id and answer.header.raft_term
        copy = type(answer)()
        copy.CopyFrom(answer)
        copy.header.CopyFrom(rpc_pb2.ResponseHeader(revision=answer.header.revision))
        return copy
    return answer


moments = st.sampled_from(["", "", "", "commit", "sweep", "forget", "step", "crash", "compact", "compact"])


class Pair:
    """A store and a model that receive the same requests. `disturb` commits, evicts, compacts or crashes the store."""

    def __init__(self, folder: Path, **options: Any) -> None:
        self.driver = Driver(folder, **options)
        self.model = Model()
        self.log: list[tuple[Any, ...]] = []

    def write(self, *requests: Any) -> None:
        answers = self.driver.apply(*requests)
        self.log.append(requests)
        for request, answer in zip(requests, answers, strict=True):
            assert plain(answer) == self.expected(request), request
        assert self.driver.store.revision == self.model.revision
        assert self.driver.store.compact_revision == self.model.compacted

    def expected(self, request: Any) -> Any:
        """Applies a request to the model and returns the result."""
        if isinstance(request, Expiry):
            try:
                return self.model.expire(*request[:2], TERM)
            except EtcdError as error:
                return error
        if isinstance(request, TtlCheckpoint):
            self.model.checkpoint(*request[:2], TERM)
            return b""
        return self.model.apply(request)

    def disturb(self, moment: str) -> None:
        driver = self.driver
        if moment == "commit":
            driver.commit()
        elif moment == "sweep":
            driver.sweep()
        elif moment == "step":
            driver.store.background(1)
        elif moment == "compact":
            self.write(rpc_pb2.CompactionRequest(revision=self.model.revision))
            driver.sweep()
        elif moment == "forget":
            cache = driver.store.mvcc.cache
            cache.capacity_bytes, room = 0, cache.capacity_bytes
            cache.evict()
            cache.capacity_bytes = room
            assert cache.records == cache.used_bytes == 0
            assert all(entry.record is None for entry in driver.store.mvcc.index.entries.values())
        elif moment == "crash":
            self.driver = driver.reopen()
            for requests in self.log[self.driver.index :]:
                self.driver.apply(*requests)

    def check(self, request: rpc_pb2.RangeRequest) -> None:
        self.start_check(request)()

    def start_check(self, *requests: rpc_pb2.RangeRequest) -> Callable[[], None]:
        """Starts reads now. The returned function finishes them and compares them with the model's present answers."""
        expected = [self.model.apply(request) for request in requests]
        finish = self.driver.start_ranges(*requests)

        def check() -> None:
            assert [plain(response) for response in finish()] == expected

        return check

    def single_key_reads(self) -> list[rpc_pb2.RangeRequest]:
        """Returns a read of each key that ever existed."""
        return [rpc_pb2.RangeRequest(key=key) for key in sorted(set().union(*self.model.history))]

    def check_all(self) -> None:
        self.start_check(*self.single_key_reads())()
        for revision in range(max(self.model.compacted, 1), self.model.revision + 1):
            self.check(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", revision=revision))

    def check_leases(self) -> None:
        """Compares the leases and the keys attached to each."""
        model, leases = self.model, self.driver.store.leases
        assert (leases.ttls, leases.remaining) == (model.leases, model.remaining)
        assert {lease: leases.keys(lease) for lease in model.leases} == {
            one: model.keys_of(one) for one in model.leases
        }
        assert leases.lease_of == {key: kv.lease for key, kv in model.history[-1].items() if kv.lease}

    def check_quotas(self) -> None:
        """Compares the limits and the usage of all quotas."""
        model = self.model
        assert {quota.prefix: quota.limits for quota in self.driver.store.quotas.ordered} == model.quotas
        assert self.driver.quota_usage() == {prefix: usage(model.history[-1], prefix) for prefix in model.quotas}

    def check_purged(self) -> None:
        """Checks that a full compaction leaves one record for each live key, plus the last revision's deletions."""
        model = self.model
        if model.compacted < model.revision:
            self.write(rpc_pb2.CompactionRequest(revision=model.revision))
        self.driver.commit()
        self.driver.sweep()
        self.driver.commit()
        expected = {(kv.key, kv.mod_revision) for kv in model.history[-1].values()}
        deleted = {kv.key for kind, kv, _ in model.changes[-1] if kind == "delete" and kv.key not in model.history[-1]}
        with self.driver.store.backend.contents.all_records() as records:
            found = {(record_key(data), main_of(rid)) for rid, data in records}
        assert found == expected | {(key, model.revision) for key in deleted}
        assert {key for key, _ in found} == set(self.driver.store.mvcc.index.entries)
