"""A cluster of real processes in which one member imitates release 0.1.0, which does not report its release."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from raftkv_node import __version__
from raftkv_node.adr.feature_level import read_feature_level
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2, rpc_pb2_grpc
from raftkv_node.releases import FEATURE_LEVEL, FIRST_RELEASE

from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, NodeProcess, channel

pytestmark = pytest.mark.slow

IMITATE_FIRST_RELEASE = """
import sys
from raftkv_node.server.membership.feature_levels import FeatureLevels
FeatureLevels.tick = FeatureLevels.check = lambda self, now: None
from raftkv_node.adr import feature_level
feature_level.read_feature_level = lambda data_dir: 0
from raftkv_node.server.datadir import feature_level as level_file, newer_data
newer_data.check_configuration = lambda encoded: None
level_file.FeatureLevelFile.raised = lambda note, level: None
from raftkv_node.server.peers import hello
hello.with_fragment = lambda url, runs: url
from raftkv_node.server.member import member
member.FEATURE_LEVEL = 0
from raftkv_node.cli import main
sys.exit(main())
"""

HIDE_RELEASE = """
import sys
from raftkv_node.server.peers import hello
hello.with_fragment = lambda url, runs: url
from raftkv_node.cli import main
sys.exit(main())
"""

NEVER_CAMPAIGNS = ("--election-timeout=20000", "--pre-vote=false")
"""With pre-votes, a member that starts would campaign without waiting for its election timeout."""


class Member(NodeProcess):
    """A member that can imitate release 0.1.0, which reports no release and has no feature levels."""

    old = False
    pretends = IMITATE_FIRST_RELEASE

    def command(self) -> list[str]:
        command = super().command()
        return [sys.executable, "-c", self.pretends, *command[1:]] if self.old else command

    def restart(self, old: bool) -> None:
        """Restarts the member as the old or the current release."""
        assert self.stop() == 0
        self.old = old
        self.start()

    def call(self, name: str, request: object) -> admin_pb2.GetConfigurationResponse:
        with channel(self.endpoint) as connection:
            answer: admin_pb2.GetConfigurationResponse = getattr(admin_pb2_grpc.AdminStub(connection), name)(
                request, timeout=10, wait_for_ready=True
            )
            return answer


@pytest.fixture
def members(tmp_path: Path) -> Iterator[Cluster]:
    """Two current members, and an old member that does not lead."""
    made = Cluster(tmp_path, 3, None, ("--finalize-upgrade-after", "2s"))
    made.members = [Member(one.name, one.folder, one.client_port, one.peer_port, one.arguments) for one in made.members]
    *_, third = made.members
    third.old = True
    third.arguments += NEVER_CAMPAIGNS
    try:
        made.start()
        yield made
    finally:
        made.kill_all()


def levels(cluster: Cluster) -> set[float]:
    return {one.metric("raftkv_feature_level") for one in cluster.members}


def test_l1_l2_l4_the_feature_level_rises_once_all_members_upgrade_and_the_old_release_is_then_rejected(
    members: Cluster,
) -> None:
    third = members.members[2]
    assert isinstance(third, Member)
    leader = members.leader()
    assert isinstance(leader, Member)
    seen = leader.call("GetConfiguration", admin_pb2.GetConfigurationRequest())
    assert (seen.next_feature_level, seen.level_rises_in_seconds) == (FEATURE_LEVEL, 0)
    assert seen.level_waits_for.endswith("runs release 0.1.0")
    told = {one.identity.name: (one.release, one.highest_feature_level) for one in seen.members}
    assert told == {"n1": (__version__, FEATURE_LEVEL), "n2": (__version__, FEATURE_LEVEL), "n3": ("", 0)}
    assert levels(members) == {0}
    with channel(leader.endpoint) as connection:
        maintenance = rpc_pb2_grpc.MaintenanceStub(connection)
        request = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, alarm=rpc_pb2.NOSPACE)
        with pytest.raises(grpc.RpcError, match="Alarm needs feature level 1"):
            maintenance.Alarm(request, timeout=10)
        assert not maintenance.Alarm(rpc_pb2.AlarmRequest(), timeout=10).alarms
        back = rpc_pb2.DowngradeRequest(action=rpc_pb2.DowngradeRequest.ENABLE, version="0.1.0")
        assert maintenance.Downgrade(back, timeout=10).version == __version__

    third.restart(old=False)
    wait_until("the level", lambda: third.healthy() and levels(members) == {FEATURE_LEVEL})
    assert leader.log_text().count("feature level") == 1

    for one in members.members:
        wait_until("the note of it (L6)", lambda one=one: read_feature_level(one.data_dir) == FEATURE_LEVEL)

    third.restart(old=True)
    wait_until("a refusal", lambda: "peer rejected this member" in third.log_text())
    assert f"upgrade that member to release {FIRST_RELEASE[FEATURE_LEVEL]} or later" in third.log_text()
    assert third.get("/health")[0] != 200 and leader.healthy()

    third.restart(old=False)
    members.wait_healthy()
    assert levels(members) == {FEATURE_LEVEL}


@pytest.mark.parametrize("restarted", [False, True])
def test_l3_a_new_cluster_starts_at_the_highest_feature_level(tmp_path: Path, restarted: bool) -> None:
    """This also holds if the first member restarts before the others have started."""
    made = Cluster(tmp_path, 3, None, ("--finalize-upgrade-after", "never"))
    try:
        if restarted:
            first = made.members[0]
            first.start()
            wait_until("a member that waits for the others", lambda: first.get("/metrics")[0] == 200)
            assert first.stop() == 0
        made.start()
        wait_until("the level", lambda: levels(made) == {FEATURE_LEVEL}, 10)
    finally:
        made.kill_all()


def test_l3_a_new_cluster_reaches_the_highest_feature_level_even_if_members_restart_during_bootstrap(
    tmp_path: Path,
) -> None:
    """The member's log is no longer empty, but no older release has written to it."""
    made = Cluster(tmp_path, 3, None, ("--finalize-upgrade-after", "never"))
    made.members = [Member(one.name, one.folder, one.client_port, one.peer_port, one.arguments) for one in made.members]
    third = made.members[2]
    assert isinstance(third, Member)
    third.old, third.pretends = True, HIDE_RELEASE
    third.arguments += NEVER_CAMPAIGNS
    try:
        made.start()
        assert levels(made) == {0}
        first = made.members[0]
        assert isinstance(first, Member)
        first.restart(old=False)
        third.restart(old=False)
        wait_until("the level", lambda: third.healthy() and levels(made) == {FEATURE_LEVEL})
    finally:
        made.kill_all()
