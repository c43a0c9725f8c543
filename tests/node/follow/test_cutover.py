"""The checks that keep a cutover from losing writes, or from leaving two clusters writable. Both clusters are fakes."""

from contextlib import nullcontext
from unittest.mock import Mock

import grpc
import pytest
from raftkv_node.follow import cutover, fence_monitor, source_shutdown
from raftkv_node.follow.comparison import ClustersDiffer, compare_changes, compare_keys
from raftkv_node.follow.fence_monitor import MissedWrites
from raftkv_node.follow.target import FOLLOWING, OPENED, TAKING_OVER
from raftkv_node.follow.users import AuthStatus
from raftkv_node.pb import rpc_pb2
from raftkv_node.pb.admin_pb2 import FollowState
from raftkv_node.remote.client import Access, RemoteError

SOURCE_ID, REVISION, CLAIM = 7, 5, 2
MEMBER = rpc_pb2.Member(clientURLs=["http://a"])
ONE_KEY = rpc_pb2.RangeResponse(kvs=[{"key": b"a"}])


class Clusters:
    """A source with one member, and a replica cluster that has caught up. A fence's ID equals its claim."""

    def __init__(self):
        self.fences, self.lines, self.shutdown = set(), [], Mock()
        self.header = rpc_pb2.ResponseHeader(cluster_id=SOURCE_ID, revision=REVISION)
        self.state = FollowState(phase=FOLLOWING, source_cluster_id=SOURCE_ID, source_revision=REVISION, claim=CLAIM)
        self.remote = Mock(access=Access("source", ("member",)), call=self._call)
        self.target = Mock(state=self.state, source=SOURCE_ID, fetch_state=lambda *_: self.state, step=self._step)
        self.target.remote.call = self._call
        self.remote.limited.return_value = self.target.remote.limited.return_value = self.remote
        self.progress = Mock(log=self.lines.append)
        self.replicator = Mock(target=self.target, progress=self.progress, catch_up=lambda *_: REVISION)
        self.replicator.source = Mock(remote=self.remote, members=lambda: [rpc_pb2.Member()])
        self.replicator.source.cluster_id_and_revision.return_value = (SOURCE_ID, REVISION)
        self.replicator.replica.cluster_id_and_revision.return_value = (0, REVISION)
        self.replicator.replica.auth_status.return_value = AuthStatus(1, False)
        self.target.leases.return_value.ids = []
        self.replicator.leases.compare.return_value = (0, 0)

    def _step(self, phase, **_fields):
        self.state.phase = phase

    def _call(self, _stub, rpc, request, _seconds=0):
        if rpc == "Alarm" and request.action != request.GET:
            (self.fences.add if request.action == request.ACTIVATE else self.fences.remove)(request.memberID)
        alarms = [rpc_pb2.AlarmMember(memberID=fence, alarm="CORRUPT") for fence in self.fences]
        return rpc_pb2.RangeResponse(header=self.header) if rpc == "Range" else Mock(alarms=alarms, leases=[])

    def cut_over(self, fence_seconds=600, is_closed=False):
        cutover.Cutover(self.replicator, fence_seconds).run(is_closed)


@pytest.fixture
def clusters(monkeypatch):
    clusters = Clusters()
    monkeypatch.setattr(cutover, "ShutdownMonitor", lambda *_: clusters.shutdown)
    monkeypatch.setattr(cutover, "moved_fence", lambda _replica_id, claim: claim)
    monkeypatch.setattr(fence_monitor, "Remote", lambda _access: clusters.remote)
    return clusters


@pytest.mark.parametrize(
    ("phase", "is_closed", "fences", "waits"),
    [
        (FOLLOWING, False, {CLAIM}, True),
        (FOLLOWING, True, {CLAIM}, False),
        (TAKING_OVER, False, set(), True),
        (OPENED, False, set(), False),
    ],
)
def test_a_cutover_runs_only_its_remaining_steps(clusters, phase, is_closed, fences, waits):
    clusters.state.phase = phase
    clusters.cut_over(is_closed=is_closed)
    assert (clusters.state.phase, clusters.fences, clusters.shutdown.wait.called) == (OPENED, fences, waits)


@pytest.mark.parametrize(
    ("fault", "fence_seconds", "problem"),
    [
        ({"source.members": lambda: [MEMBER] * 2}, 600, "must list the endpoints of all.* advertise http://a,http://a"),
        ({"source.cluster_id_and_revision": lambda: (SOURCE_ID, REVISION + 1)}, 600, "accepted a write"),
        ({"check_watch.side_effect": RemoteError("the watch failed")}, 600, "the watch failed"),
        ({"target.remote.limited.return_value": Mock(call=lambda *_: ONE_KEY)}, 600, "differs"),
        ({}, 0, "exceeded --fence-seconds"),
    ],
)
def test_a_failed_check_leaves_only_the_source_writable(clusters, fault, fence_seconds, problem):
    clusters.replicator.configure_mock(**fault)
    with pytest.raises(RemoteError, match=problem):
        clusters.cut_over(fence_seconds)
    assert (clusters.state.phase, clusters.fences) == (FOLLOWING, set())


@pytest.mark.parametrize(
    ("phase", "before", "after", "report"),
    [
        (FOLLOWING, {CLAIM - 1}, set(), "accepts writes again"),
        (FOLLOWING, {CLAIM + 1}, {CLAIM + 1}, "still rejects writes"),
        (TAKING_OVER, set(), {CLAIM}, "keeps rejecting writes"),
        (OPENED, set(), {CLAIM}, "keeps rejecting writes"),
    ],
)
def test_a_failed_cutover_keeps_the_fences_that_another_command_needs(clusters, phase, before, after, report):
    def fail():
        clusters.state.phase = phase
        raise RemoteError("overtaken")

    clusters.fences, clusters.replicator.check_watch = set(before), fail
    with pytest.raises(RemoteError, match="overtaken"):
        clusters.cut_over()
    assert clusters.fences == after and report in clusters.lines[-1]


def test_a_cutover_compares_every_change_and_fences_the_source_once_the_lag_is_small(clusters, monkeypatch):
    compared, far = [], 2 * cutover.MAX_LAG_REVISIONS

    def compare(_source, _replica, since, last, _seconds):
        compared.append((since, last, bool(clusters.fences)))

    monkeypatch.setattr(cutover, "compare_changes", compare)
    clusters.replicator.catch_up = Mock(side_effect=[1, far, far + 1, far + 2])
    clusters.replicator.source.cluster_id_and_revision.return_value = (SOURCE_ID, far + 2)
    clusters.cut_over()
    assert compared == [(1, far, False), (far, far + 1, False), (far + 1, far + 2, True)]


@pytest.mark.parametrize("ttls", [1, 2])
def test_a_cutover_reports_whether_it_compared_the_ttls_of_all_leases(clusters, ttls):
    clusters.replicator.leases.compare.return_value = (2, ttls)
    clusters.cut_over()
    log = "\n".join(clusters.lines)
    assert ("2 lease IDs match" in log) == ("not read again" in log) == (ttls < 2)


@pytest.mark.parametrize("phase", [TAKING_OVER, OPENED])
def test_a_repeated_cutover_reports_the_missed_writes(clusters, phase):
    clusters.state.MergeFrom(FollowState(phase=phase, first_missed_revision=6, last_missed_revision=8))
    with pytest.raises(MissedWrites, match="revisions 6 to 8"):
        clusters.cut_over()


@pytest.mark.parametrize(
    ("cluster_id", "phase", "fences", "is_raised"),
    [
        (SOURCE_ID, TAKING_OVER, set(), True),
        (SOURCE_ID, TAKING_OVER, {CLAIM}, False),
        (SOURCE_ID, OPENED, set(), False),
        (SOURCE_ID + 1, TAKING_OVER, set(), False),
    ],
)
def test_a_missing_fence_is_raised_only_on_the_source_of_a_running_cutover(
    clusters, cluster_id, phase, fences, is_raised
):
    clusters.header.cluster_id, clusters.state.phase, clusters.fences = cluster_id, phase, set(fences)
    fence_monitor.FenceMonitor(clusters.remote.access, clusters.target, REVISION, clusters.progress).check("member")
    assert (clusters.fences != fences) == is_raised


@pytest.mark.parametrize("took_over", [False, True])
def test_a_login_that_the_source_has_revoked_since_the_takeover_fails_the_cutover(clusters, took_over):
    clusters.remote.call = Mock(side_effect=RemoteError("etcdserver: authentication failed"))
    auth = AuthStatus(1, True) if took_over else None
    monitor = fence_monitor.FenceMonitor(clusters.remote.access, clusters.target, REVISION, clusters.progress, auth)
    monitor.check("member")
    with pytest.raises(MissedWrites, match="the login of raftkv follow") if took_over else nullcontext():
        monitor.finish()


def test_a_fence_that_cannot_be_checked_is_reported_once(clusters):
    clusters.remote.call = Mock(side_effect=RemoteError("denied"))
    monitor = fence_monitor.FenceMonitor(clusters.remote.access, clusters.target, REVISION, clusters.progress)
    for _ in range(2):
        monitor.check("member")
    assert clusters.lines == ["cannot check that member still rejects writes: denied"]


def cluster_with(keys):
    """Returns a cluster with one key for each letter, all written at `REVISION`. Each response contains one key."""
    kvs = [{"key": key.encode(), "mod_revision": REVISION} for key in keys]
    cluster = Mock()
    cluster.remote.limited.return_value = cluster.remote
    cluster.remote.call.side_effect = [rpc_pb2.RangeResponse(kvs=[kv], more=kv != kvs[-1]) for kv in kvs]
    cluster.replay.return_value = (rpc_pb2.WatchResponse(events=[{"kv": kv}], fragment=kv != kvs[-1]) for kv in kvs)
    return cluster


@pytest.mark.parametrize(("keys", "differing"), [("ab", ""), ("ac", "b"), ("a", "b"), ("abc", "c")])
def test_a_comparison_finds_a_difference_after_the_first_response(keys, differing):
    source, replica = cluster_with("ab"), cluster_with(keys)
    for compare in (
        lambda: compare_keys(source.remote, replica.remote, REVISION),
        lambda: compare_changes(source, replica, REVISION - 1, REVISION, 1),
    ):
        with pytest.raises(ClustersDiffer, match=f"b'{differing}' differs") if differing else nullcontext():
            assert compare() == 2


@pytest.mark.parametrize(
    ("last", "problem"),
    [
        ({"events": [{"kv": {"key": b"b", "mod_revision": REVISION + later}} for later in (1, 2)]}, ""),
        ({"canceled": True, "compact_revision": 9}, "compacted"),
        ({"canceled": True, "cancel_reason": "denied"}, "denied"),
        ({}, "the watch has ended"),
    ],
)
def test_a_comparison_of_changes_must_reach_its_last_revision(last, problem):
    responses = [{"created": True}, {"events": [{"kv": {"key": b"a", "mod_revision": REVISION - 1}}]}, last]
    cluster = Mock(replay=lambda *_, **__: (rpc_pb2.WatchResponse(**fields) for fields in responses))
    with pytest.raises(RemoteError, match=problem) if problem else nullcontext():
        assert compare_changes(cluster, cluster, 1, REVISION, 1) == 1


@pytest.mark.parametrize("url", ["member:1234", "https://member:1234", "member"])
def test_an_endpoint_is_closed_only_if_it_has_answered_and_now_refuses_all_connections(monkeypatch, url):
    monkeypatch.setattr(source_shutdown, "socket", sockets := Mock(gaierror=source_shutdown.socket.gaierror))
    endpoint, refused = source_shutdown.Endpoint(url, Access("source", (url,))), ConnectionRefusedError()
    for code, errors, is_closed in (
        ("UNAVAILABLE", [refused], False),
        ("OK", [refused], False),
        ("DEADLINE_EXCEEDED", [refused], False),
        ("UNAVAILABLE", [refused, TimeoutError()], False),
        ("UNAVAILABLE", [], False),
        ("UNAVAILABLE", [refused], True),
    ):
        endpoint._call = Mock(return_value=grpc.StatusCode[code])
        sockets.create_connection.side_effect = ExceptionGroup("", errors) if errors else None
        assert (not endpoint.open_reason()) == is_closed, (code, errors)
    assert sockets.create_connection.call_args.args[0] == ("member", 1234 if ":" in url else 2379)


@pytest.mark.parametrize(
    ("closed_seconds", "probes", "reports"), [(0, "oo-", ["still open"]), (15, "-o---", ["still open", "waiting"])]
)
def test_the_source_must_stay_closed_for_the_configured_time(monkeypatch, closed_seconds, probes, reports):
    """The probes are 5 seconds apart, and `o` is a probe that finds the source open."""
    monkeypatch.setattr(source_shutdown, "time", Mock(monotonic=Mock(side_effect=range(0, 100, 5))))
    lines = []
    monitor = source_shutdown.ShutdownMonitor(Access("source", ()), closed_seconds, lines.append)
    monitor.open_reasons = Mock(side_effect=[["it answers"] if probe == "o" else [] for probe in probes])
    monitor.wait()
    assert monitor.open_reasons.call_count == len(probes)
    assert all(line.startswith(report) for line, report in zip(lines, reports, strict=True))
