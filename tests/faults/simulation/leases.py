"""Leases in simulated clusters. Clients grant them, attach keys, renew them at any member, and abandon them.

- E1: no lease expires before its TTL has passed since the last acknowledged grant or keep-alive was sent.
- E2: after a lease is reported as expired, a client finds none of its keys.
- E3: members match the model, which deletes a lease at the same log position.
- Every lease that is not renewed eventually expires.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any

from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.types import Entry
from raftkv_node.releases import FEATURE_LEVEL
from raftkv_node.server.leases import lessor as lessor_module
from raftkv_node.server.peers.forwarded import PeerCall
from raftkv_node.server.peers.frames import ForwardedResponse
from raftkv_node.store import commands
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.lease.apply import CHECKPOINT, LEADER_STAMP, SIGNED_LEASE_ID

from tests.faults.simulation.clients import KEYS
from tests.faults.simulation.cluster import MemberWorld
from tests.faults.simulation.member import MemberNode
from tests.faults.simulation.member_checks import MemberChecks
from tests.faults.simulation.setup import Faults, Setup

ABANDON_PROBABILITY = 0.08
"""The probability per step that a client abandons its lease for another."""
RARELY = 0.1
"""The probability that every second client acts on its lease. It is low, so that renewals come late in the TTL."""
EARLY_CHECKPOINTS = {lessor_module: {"CHECKPOINT_SECONDS": 1}}
"""Checkpoints the remaining TTL after one second, so that short leases also get checkpoints (E6)."""


class LeaseNode(MemberNode):
    """A member whose clients keep leases alive."""

    def keep_alive(self, call_id: int, lease: int) -> None:
        """Opens a keep-alive stream, sends the requests, and half-closes the stream."""
        keep_alives = self.frontend.keep_alives
        keep_alives.open(call_id, False)
        keep_alives.receive(call_id, rpc_pb2.LeaseKeepAliveRequest(ID=lease).SerializeToString())
        keep_alives.half_closed(call_id)
        self.turn()

    def peer_request(self, sender: int, life: int, request_id: int, method: int, message: bytes, user: str) -> None:
        """Handles a request from a peer that considers this member the leader."""
        connection: Any = (sender, life)
        call = PeerCall(connection, request_id, method, self.member.peers, user)
        self.frontend.keep_alives.renew_forwarded(call, message, self.now_seconds())
        self.turn()

    def peer_response(self, life: int, request_id: int, status: int, message: bytes) -> None:
        """Handles a peer's response. A response to an earlier incarnation is lost with its connection."""
        if life == self.incarnation:
            self.member.peers.responses.append(ForwardedResponse(request_id, status, message))
            self.member.pending_requests.deliver_responses()
            self.turn()


class LeaseChecks(MemberChecks):
    """Adds leases to the model, and reports when one expires."""

    def __init__(self, ended: Callable[[int], None]) -> None:
        super().__init__()
        self._ended = ended
        self._term = 0

    def _commit(self, entry: Entry) -> None:
        self._term = entry.term
        super()._commit(entry)

    def _model(self, kind: int, payload: bytes) -> Any:
        if kind not in commands.LEASE_KINDS:
            return super()._model(kind, payload)
        if kind == commands.LEASE_GRANT:
            return self.model.apply(rpc_pb2.LeaseGrantRequest.FromString(payload))
        decided_in, _ = LEADER_STAMP.unpack_from(payload)
        rest = payload[LEADER_STAMP.size :]
        if kind == commands.LEASE_CHECKPOINT:
            self.model.checkpoint(dict(CHECKPOINT.iter_unpack(rest)), decided_in, self._term)
            self.count("leases told of")
            return None
        (lease,) = SIGNED_LEASE_ID.unpack(rest)
        try:
            answer = self.model.expire(lease, decided_in, self._term)
        except EtcdError as error:
            return error
        self._ended(lease)
        return answer


class LeaseWorld(MemberWorld):
    """A world in which each client also holds a lease."""

    def __init__(self, seed: int, setup: Setup, injected: Mapping[Any, Mapping[str, Any]] = EARLY_CHECKPOINTS) -> None:
        self.held: dict[int, int] = {}
        """Maps clients to their leases."""
        self.asked: dict[int, tuple[int, int, float]] = {}
        """Maps calls to the client, the lease (0 for a grant), and the time of sending."""
        self.promised: dict[int, float] = {}
        """The earliest permitted expiry of each lease."""
        self.ended: dict[int, float] = {}
        self.kept_alive = 0
        super().__init__(seed, setup, node_class=LeaseNode, injected=injected)
        self.checks = LeaseChecks(self.lease_ended)

    def desired_settings(self, **changed: Any) -> bytes:
        return super().desired_settings(**{"feature_level": FEATURE_LEVEL, **changed})

    # -- clients -------------------------------------------------------------------------------------------------------

    def client(self, client: int) -> None:
        super().client(client)
        node = self.nodes[self.rng.choice(sorted(self.nodes))]
        if node.up and not self.member(node).member.is_learner:
            self.use_lease(client, node)

    def use_lease(self, client: int, node: Any) -> None:
        """The client gets a lease, uses it, or keeps it alive."""
        rng, lease = self.rng, self.held.get(client, 0)
        if lease and client % 2 and rng.random() >= RARELY:
            return
        if rng.random() < ABANDON_PROBABILITY:
            lease = self.held[client] = 0
        if lease and rng.random() < 0.3:
            put = rpc_pb2.PutRequest(key=rng.choice(KEYS), value=self.unique(), lease=lease)
            self.call(node, [(Method.PUT, put)], f"c{client}")
            return
        self.next_request += 1
        self.asked[self.next_request] = client, lease, self.seconds()
        if lease:
            self.act(node, node.keep_alive, self.next_request, lease)
        else:
            grant = rpc_pb2.LeaseGrantRequest(TTL=rng.choice((2, 3, 6, 12))).SerializeToString()
            self.act(node, node.call, [(Method.LEASE_GRANT, self.next_request, grant)])

    def replied(self, node: MemberNode, call_id: int, message: bytes) -> None:
        if call_id not in self.asked:
            super().replied(node, call_id, message)
            return
        client, _, sent = self.asked.pop(call_id)
        granted = rpc_pb2.LeaseGrantResponse.FromString(message)
        self.held[client] = granted.ID
        self.promise(granted.ID, sent + granted.TTL)

    def failed(self, node: MemberNode, call_id: int, code: int, text: str) -> None:
        if self.asked.pop(call_id, None) is None:
            super().failed(node, call_id, code, text)

    def watched(self, number: int, message: bytes) -> None:
        if number not in self.asked:
            super().watched(number, message)
            return
        client, lease, sent = self.asked.pop(number)
        answer = rpc_pb2.LeaseKeepAliveResponse.FromString(message)
        self.checks.require("LEASE_ANSWERED", lease == answer.ID, f"{lease:x} is answered as {answer.ID:x}")
        if answer.TTL:
            self.kept_alive += 1
            self.promise(lease, sent + answer.TTL)
            return
        gone = lease not in self.checks.model.leases
        self.checks.require("E2_ENDED_BY_THE_LOG", gone, f"lease {lease:x} is called gone, and is not")
        if self.held.get(client) == lease:
            self.held[client] = 0

    def promise(self, lease: int, until: float) -> None:
        """Records the time until which the client may rely on the lease."""
        self.promised[lease] = max(until, self.promised.get(lease, 0.0))
        self.check_expiry(lease)

    def lease_ended(self, lease: int) -> None:
        """Checks the expiry of a lease in the log."""
        self.ended[lease] = self.seconds()
        self.check_expiry(lease)

    def check_expiry(self, lease: int) -> None:
        ended, promised = self.ended.get(lease), self.promised.get(lease, 0.0)
        detail = f"lease {lease:x} has ended at {ended}, promised until {promised}"
        self.checks.require("E1_NEVER_EARLY", ended is None or ended >= promised, detail)

    # -- the end -------------------------------------------------------------------------------------------------------

    def liveness(self) -> None:
        super().liveness()
        self.wait_for("end of the leases", lambda: not self.checks.model.leases)
        self.wait_for("convergence", self.converged)
        for node in self.nodes.values():
            leases = self.member(node).member.store.leases if node.up else None
            if leases is not None and node.id in self.leaders()[0].raft.configuration.ids:
                left = (leases.ttls, leases.lease_of, leases.remaining)
                self.checks.require("STATE_MACHINE_SAFETY", not any(left), f"{node.id} has {left}")

    def check_history(self) -> None:
        """Relies on the model alone, because lease expiry deletes keys without a client call."""


def timing_faults(rng: random.Random) -> Setup:
    """Faults that can distort a leader's timing: pauses, partitions, crashes, leadership transfers and lag."""
    faults = Faults(
        lose=rng.choice((0.0, 0.05)),
        late=rng.choice((0.0, 0.1)),
        crash=rng.choice((0.0, 0.001, 0.003)),
        partition=rng.choice((0.0, 0.4)),
        sleep=rng.choice((0.1, 0.4)),
        freeze=rng.choice((0.0, 0.3)),
        change=rng.choice((0.0, 0.2)),
        transfer=rng.choice((0.1, 0.5)),
        blackout=rng.choice((0.0, 0.05)),
        restart=150,
    )
    return Setup(rng.choice((1, 3, 3, 5)), rng.random() < 0.5, faults=faults, clients=8, duration=3000)


def run_of(seed: int, injected: Mapping[Any, Mapping[str, Any]] = MappingProxyType({})) -> LeaseWorld:
    """The run of a seed."""
    return LeaseWorld(seed, timing_faults(random.Random(seed ^ 0x1EA5E)), {**EARLY_CHECKPOINTS, **injected})
