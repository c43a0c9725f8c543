"""A real store behind the interface of `Remote`, for commands that a test runs without a member process."""

from __future__ import annotations

from concurrent.futures import Future
from types import SimpleNamespace

from raftkv_node.pb import rpc_pb2

from tests.support.store.driver import MEMBER, Driver


class StoreRemote:
    """Serves Range, Txn and MemberList from the store of `driver`. It is also its own gRPC channel."""

    endpoint = "store"

    def __init__(self, driver: Driver, access=None):
        self.driver, self.access = driver, access

    def call(self, _stub, rpc, request, _seconds=0):
        if rpc == "MemberList":
            return rpc_pb2.MemberListResponse(members=[{"ID": MEMBER}])
        return self.driver.start_ranges(request)()[0]

    def unary_unary(self, _method, **_options):
        return SimpleNamespace(future=self._apply)

    unary_stream = unary_unary

    def _apply(self, request, **_options):
        future = Future()
        future.set_result(self.driver.apply(request)[0])
        return future

    def channel(self):
        return self

    def limited(self, _max_bytes):
        return self

    def metadata(self):
        return ()

    def close(self):
        pass
