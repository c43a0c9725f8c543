"""A simulated cluster of production nodes that follows a test's script."""

from __future__ import annotations

import dataclasses
import random
from collections.abc import Callable
from unittest.mock import patch

from raftkv_node.api.methods import Method
from raftkv_node.pb import lock_pb2, rpc_pb2

from tests.faults.simulation.combined.calls import SECOND, Call
from tests.faults.simulation.combined.configuration import combined
from tests.faults.simulation.combined.node import CombinedNode
from tests.faults.simulation.combined.world import CombinedWorld
from tests.faults.simulation.node import Timing
from tests.faults.simulation.scripted import NO_FAULTS


class Stage(CombinedWorld):
    """Runs a script instead of the random clients and faults. The script checks the errors."""

    def __init__(
        self, script: Callable[[Stage], None], members: int = 3, medium: str = "", default_waits: bool = False
    ) -> None:
        """If `medium` is empty, the members have different media."""
        timing = Timing(election_ticks=10, heartbeat_ticks=1, max_inflight_messages=256)
        shape = {"members": members, "clients": 0, "duration": 8 * SECOND, "retention_entries": 5000}
        setup = dataclasses.replace(combined(random.Random(0)), faults=NO_FAULTS, timing=timing, **shape)
        latencies = dict.fromkeys(setup.latencies, 1)
        super().__init__(0, dataclasses.replace(setup, latencies=latencies, default_waits=default_waits))
        self._script = script
        if medium:
            self.features.medium_of = lambda _member: medium  # type: ignore[method-assign, assignment]

    def liveness(self) -> None:
        self.faulty = False
        (self.leader,) = self.leaders()
        self.followers = [node for node in self.nodes.values() if node is not self.leader]
        with patch.object(self._responses, "_is_fault_outcome", return_value=True):
            self._script(self)

    def must_serve(self, call: Call) -> bool:
        return False

    def wait(self, seconds: float) -> None:
        self.run_until(self.now + int(seconds * SECOND))

    def call(self, node: CombinedNode, method: Method, request: object) -> Call:
        """Sends a call, and waits for as long as a healthy member may need for the response."""
        call, deadline = Call(method, request, timeout=30 * SECOND), self.now + SECOND // 2
        self._begin(node, call)
        while call.error is None and not call.responses and self.now < deadline:
            self.wait(0.05)
        return call

    def write(self, node: CombinedNode) -> Call:
        return self.call(node, Method.PUT, rpc_pb2.PutRequest(key=b"k", value=b"%d" % self.now))

    def range(self, node: CombinedNode, serializable: bool = False) -> Call:
        return self.call(node, Method.RANGE, rpc_pb2.RangeRequest(key=b"k", serializable=serializable))

    def login(self, node: CombinedNode) -> Call:
        return self.call(node, Method.AUTHENTICATE, rpc_pb2.AuthenticateRequest(name="root"))

    def enable_auth(self, node: CombinedNode) -> None:
        for method, request in (
            (Method.USER_ADD, rpc_pb2.AuthUserAddRequest(name="root", password="secret")),
            (Method.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root")),
            (Method.AUTH_ENABLE, rpc_pb2.AuthEnableRequest()),
        ):
            assert self.call(node, method, request).response
        self.wait(1)

    def open_watch(self, node: CombinedNode) -> Call:
        return self.call(node, Method.WATCH, rpc_pb2.WatchRequest(create_request={"key": b"k"}))

    def lock(self, node: CombinedNode, name: bytes) -> Call:
        grant = self.call(self.leader, Method.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=30))
        return self.call(node, Method.LOCK, lock_pb2.LockRequest(name=name, lease=grant.response.ID))
