"""Standalone members that switch between releases, and the faults that are injected meanwhile."""

from __future__ import annotations

import random
from dataclasses import dataclass

import grpc
from raftkv_node import __version__ as PRESENT
from raftkv_node.adr.errors import EXIT_NEWER
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.releases import FEATURE_LEVEL, FIRST_RELEASE

from tests.faults.chaos.load import LARGE, Put, Record, Session
from tests.faults.chaos.members import retry_until
from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, NodeProcess, channel
from tests.support.values import incompressible
from tools.releases import RELEASES, program

RETENTION = ("--log-retention-bytes", "256Ki")
"""A retention so short that a member needs a snapshot after missing a few large values."""
LARGE_VALUES = 6
LARGE_VALUE = incompressible(90_000)
WRITES_UNDER_A_LEADER = 15
CALL_SECONDS = 10.0
REJECTED = "peer rejected this member"
"""The log message of a rejected member."""


def level_of(version: str) -> int:
    """Returns the highest feature level that a release supports."""
    order = [*RELEASES, PRESENT]
    return max(level for level, first in FIRST_RELEASE.items() if order.index(first) <= order.index(version))


def is_too_old_after_finalizing(version: str) -> bool:
    """Whether a finalized cluster has a feature level that this release does not support."""
    return level_of(version) < FEATURE_LEVEL


@dataclass
class Member(NodeProcess):
    """A member of any release. A *life* is one run of its process, and limits a session of serializable reads."""

    version: str = PRESENT
    incarnation: int = 0
    is_damaged: bool = False

    def command(self) -> list[str]:
        return [*program(self.version), *super().command()[1:]]

    def start(self) -> None:
        self.incarnation += 1
        super().start()

    def open_channel(self) -> grpc.Channel:
        """Returns a client channel to the member."""
        return channel(self.endpoint, ("grpc.max_receive_message_length", -1))

    def end(self, kill: bool) -> None:
        """Stops the member with SIGKILL, or with SIGTERM as in a manual upgrade."""
        if kill:
            self.kill()
        else:
            assert self.stop() == 0, self.log_text()[-3000:]

    def status(self) -> rpc_pb2.StatusResponse:
        with self.open_channel() as line:
            return rpc_pb2_grpc.MaintenanceStub(line).Status(rpc_pb2.StatusRequest(), timeout=CALL_SECONDS)

    def hash_at(self, revision: int) -> tuple[int, int]:
        """Returns the hash of the member's data up to a revision, and its compaction revision."""
        with self.open_channel() as line:
            stub = rpc_pb2_grpc.MaintenanceStub(line)
            answer = stub.HashKV(rpc_pb2.HashKVRequest(revision=revision), timeout=CALL_SECONDS)
        return answer.hash, answer.compact_revision


class UpgradeRun:
    """A cluster that moves from release to release while clients record their operations."""

    def __init__(self, cluster: Cluster, record: Record, seed: str) -> None:
        self.cluster, self._record, self._rng = cluster, record, random.Random(seed)
        self._turns = 0

    def switch_to(self, version: str) -> None:
        """Switches all members to a release in random order, each as soon as the previous member serves again."""
        for member in self._rng.sample(self.cluster.members, len(self.cluster.members)):
            self._turns += 1
            member.end(kill=self._turns % 2 == 0)
            if self._turns % 3 == 1:
                self._write_large_values(member)
            member.version = version
            member.start()
            self.cluster.wait_healthy()
            self._let_each_release_lead()
            if self._turns % 3 == 2:
                self._kill_one()

    def finalize(self) -> None:
        """Finalizes the upgrade. All members run this checkout and enable its features once they agree on them."""
        for member in self.cluster.members:
            member.end(kill=False)
            member.arguments = [*member.arguments, "--finalize-upgrade-after=1s"]
            member.start()
            self.cluster.wait_healthy()
        for member in self.cluster.members:
            retry_until(
                f"{member.name} at the highest level",
                lambda one=member: one.metric("raftkv_feature_level") == one.metric("raftkv_highest_feature_level"),
            )

    def is_refused(self, version: str) -> None:
        """Checks that a release that is too old serves no clients, then restarts the member with the current release.

        The old release either cannot read the data or is rejected by its peers.
        """
        member = self._rng.choice(self.cluster.members)
        member.end(kill=False)
        arguments, member.version = member.arguments, version
        member.arguments = [one for one in arguments if not one.startswith("--finalize-upgrade-after")]
        log_before = len(member.log_text())
        member.start()
        wait_until("refusal", lambda: not member.running or REJECTED in member.log_text()[log_before:])
        if member.running:
            assert not member.healthy()
            member.end(kill=True)
        else:
            assert member.wait() == EXIT_NEWER, member.log_text()[-3000:]
        member.arguments, member.version = arguments, PRESENT
        member.start()
        self.cluster.wait_healthy()

    def _let_each_release_lead(self) -> None:
        for version in sorted({one.version for one in self.cluster.members}):
            self.transfer_leadership(self._rng.choice([one for one in self.cluster.members if one.version == version]))
            before = len(self._record.acknowledged)
            wait_until(
                f"writes under {version}", lambda b=before: len(self._record.acknowledged) >= b + WRITES_UNDER_A_LEADER
            )

    def _kill_one(self) -> None:
        """Kills a random member and restarts it with the same release."""
        member = self._rng.choice(self.cluster.members)
        member.kill()
        member.start()
        self.cluster.wait_healthy()

    def _write_large_values(self, away: Member) -> None:
        session = Session("bulk", self._record)
        session.connect_to(self._rng.choice([one for one in self.cluster.members if one is not away]))
        for number in range(LARGE_VALUES):
            session.call(Put(key=LARGE + b"%d" % number, value=LARGE_VALUE), CALL_SECONDS)
        session.close()

    def transfer_leadership(self, member: Member) -> None:
        """Transfers leadership, like `etcdctl move-leader`."""
        target = member.status().header.member_id

        def attempt() -> bool:
            leader = self.cluster.leader()
            if leader is member:
                return True
            with leader.open_channel() as line:
                request = rpc_pb2.MoveLeaderRequest(targetID=target)
                rpc_pb2_grpc.MaintenanceStub(line).MoveLeader(request, timeout=CALL_SECONDS)
            return False

        retry_until(f"lead of {member.name} ({member.version})", attempt)
