"""Scenarios that compare the dashboards' values with an injected fault and with the measurements of clients."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import permutations
from pathlib import Path
from typing import Final

from raftkv_node.pb import rpc_pb2
from raftkv_node.store.apply.alarms import FENCE
from raftkv_operator.kubectl import rates

from tests.deployment.alerts.harness import Stage
from tests.deployment.alerts.panels import NO_DATA, Panels
from tests.deployment.alerts.standalone_scenarios import busy, writing
from tests.faults.chaos.links import Links, Rule, link_host, listen_host
from tests.faults.chaos.members import free_peer_port
from tests.support.server.etcd_process import etcd
from tests.support.server.processes import RAFTKV, Cluster, NodeProcess, cluster
from tests.support.server.users import Client, enable

DELAY_SECONDS: Final = 0.3
"""The injected duration of a flush or a round trip. It is far above the noise of a busy machine."""
BUCKET_RATIO: Final = 2.5
"""The largest ratio of adjacent bucket bounds, and therefore the precision of a quantile."""
_IDLE_SECONDS: Final = 3
_AS_ROOT: Final = "--user=root:pw"
_NUMBERS: Final = (1, 2, 3)


class Delayable(NodeProcess):
    """A member whose flushes and peer links can be delayed."""

    @property
    def peer_url(self) -> str:
        return f"http://{self.name}:{self.peer_port}"

    def delay_flushes(self, seconds: float) -> None:
        (self.folder / "delay").write_text(str(seconds))

    def command(self) -> list[str]:
        number, hosts = int(self.name[1:]), self.folder / "hosts"
        hosts.write_text("".join(f"{link_host(number, other)} n{other}\n" for other in _NUMBERS))
        command = [*super().command(), f"--resolver=hosts-file:{hosts}"]
        command[command.index("--listen-peer-urls") + 1] = f"http://{listen_host(number)}:{self.peer_port}"
        hook = Path(__file__).with_name("slow_disk")
        return ["env", f"SLOW_DISK_FILE={self.folder / 'delay'}", f"PYTHONPATH={hook}", *command]


@contextmanager
def monitored(stage: Stage, name: str, mode: str, pods: bool = True) -> Iterator[tuple[Cluster, Panels, Links]]:
    """Runs three members, with `name` as their job, namespace and cluster label."""
    port = free_peer_port()

    def make(member: str, folder: Path, client_port: int, _: int) -> NodeProcess:
        return Delayable(member, folder, client_port, port)

    flags = ("--minimum-durability=process", "--bcrypt-cost=4", "--heartbeat-interval=300", "--election-timeout=3000")
    with closing(Links(port, 0)) as links:
        for number in _NUMBERS:
            links.add(number)
        with cluster(stage.folder / name, len(_NUMBERS), mode, flags, make) as made:
            names = {member.endpoint: member.name if pods else "" for member in made.members}
            with stage.scraped_pods(names, job=name, namespace=name, cluster=name):
                stage.wait_for(f'etcd_server_has_leader{{job="{name}"}} == 1', len(_NUMBERS))
                yield made, stage.panels(name, name), links


def _roles(made: Cluster) -> list[Delayable]:
    """Returns the leader, followed by the other members."""
    leader = made.leader()
    members = [member for member in made.members if isinstance(member, Delayable)]
    return sorted(members, key=lambda member: member is not leader)


def _near(shown: float, measured: float) -> bool:
    return measured / BUCKET_RATIO <= shown <= measured * BUCKET_RATIO


def _measure(panels: Panels, member: NodeProcess, causes: set[str], *flags: str) -> Panels:
    """Runs clients against a member, and checks the panels for that period, which it returns.

    The write rate and the latency must match the clients' own, and the slowest stage must be one of `causes`.
    """
    time.sleep(_IDLE_SECONDS)
    began, commits = time.time() - _IDLE_SECONDS + 1, member.metric("adr_log_commit_duration_seconds_count")
    command = [RAFTKV, "bench", "put", f"--endpoints={member.endpoint}", "--json", "--duration=10s", "--clients=1"]
    report = json.loads(subprocess.run([*command, *flags], stdout=subprocess.PIPE, check=True, timeout=120).stdout)
    (puts,) = report["operations"].values()
    time.sleep(_IDLE_SECONDS)
    panels = panels.since(began)
    median, p99 = (puts["percentiles_seconds"][percent] for percent in ("50", "99"))
    shown, stages = panels.graph("Commit latency"), panels.graph("Commit latency by stage, p50")
    writes = (panels.stat("Writes")[0] or 0) * panels.rate_seconds
    summary = (
        f"{panels.cluster}: clients {puts['count']} puts, p50 {median:.3f}, p99 {p99:.3f}; panels {writes:.0f} puts, "
    )
    summary += ", ".join(f"{name} {seconds:.3f}" for name, seconds in (shown | stages).items())
    print(summary)
    counted = member.metric("adr_log_commit_duration_seconds_count") - commits
    logins = flags.count(_AS_ROOT)  # A login is a write too.
    assert counted == puts["count"] + logins, f"{counted} commits. {summary}"
    assert abs(writes / puts["count"] - 1) < 0.01, summary
    assert _near(shown["p50"], median) and _near(shown["p99"], p99), summary
    assert panels.stat("Commit p99") == (shown["p99"], "red" if shown["p99"] >= 0.1 else "green")
    assert max(stages, key=stages.__getitem__) in causes, summary
    return panels


def _delayed(panels: Panels, title: str) -> set[str]:
    """Returns the series of a graph that show the injected delay."""
    return {legend for legend, seconds in panels.graph(title).items() if seconds > DELAY_SECONDS * 0.8}


def slow_disks(stage: Stage) -> None:
    """Flushes are slow in disk mode, and authenticated clients write through the leader or a Raft follower."""
    with monitored(stage, "disks", "disk") as (made, panels, _):
        leader, follower, other = _roles(made)
        enable(leader)
        for member in (leader, follower, other):
            member.delay_flushes(DELAY_SECONDS)
        _measure(panels, leader, {"append"}, _AS_ROOT)
        before = rates.read(leader.get("/metrics")[1], time.monotonic())
        period = _measure(panels, follower, {"append"}, _AS_ROOT)
        assert "append" in _delayed(period, "Commit latency by stage, p99")
        row = rates.between(before, rates.read(leader.get("/metrics")[1], time.monotonic()))
        assert _near(row["commitP50Seconds"], DELAY_SECONDS), row
        assert row["stageP99Seconds"]["append"] >= DELAY_SECONDS, row

        follower.delay_flushes(0)
        period = _measure(panels, follower, {"quorum"}, _AS_ROOT)
        assert _delayed(period, "Append and fence, p99") == {leader.name, other.name}
        assert not _delayed(period, "Peer round trip, p99")
        assert not period.graph("Buffer in use") and not period.graph("Fleet: Log buffer in use by cluster")


def slow_links(stage: Stage) -> None:
    """The links between the members are slow."""
    with monitored(stage, "links", "adr") as (made, panels, links):
        leader, follower, _ = _roles(made)
        links.set(list(permutations(_NUMBERS, 2)), Rule(delay_ms=DELAY_SECONDS * 1000 / 2))
        for member, causes in ((leader, {"replicate"}), (follower, {"replicate", "quorum"})):
            period = _measure(panels, member, causes)
            assert _delayed(period, "Commit latency by stage, p50") == causes
            assert _delayed(period, "Peer round trip, p99") == {"to n1", "to n2", "to n3"}
            assert not _delayed(period, "Append and fence, p99")


def flood(stage: Stage) -> None:
    """Clients keep far more writes in flight than a member proposes at once."""
    with monitored(stage, "flood", "adr") as (made, panels, _):
        for member in _roles(made)[:2]:
            _measure(
                panels, member, {"queue", "apply"}, "--clients=10000", "--conns=20", "--duration=5s", "--val-size=8"
            )


def outage(stage: Stage) -> None:
    """One member is killed under load, and then all. A healthy etcd is scraped in the same namespace."""
    with (
        monitored(stage, "outage", "disk", pods=False) as (made, panels, _),
        etcd(stage.folder / "etcd") as other,
        stage.scraped(other.endpoint, job="real-etcd", namespace="outage", cluster="etcd"),
        writing(other.endpoint),
        writing(made.leader().endpoint),
    ):
        stage.wait_for('rate(etcd_mvcc_put_total{namespace="outage"}[1m]) > 0', 4)
        without = ("Members without a leader", "Fleet: Members without a leader")
        healthy = {"Fleet: Clusters": (1, "green"), "Fleet: Clusters without a leader": (0, "green")}
        panels.expect({**healthy, **dict.fromkeys(without, (0, "green"))})
        for title in ("Writes by cluster", "Quota in use", "Leader changes by cluster", "CPU by cluster"):
            assert set(panels.graph(f"Fleet: {title}")) == {"outage/outage"}, title
        _roles(made)[1].kill()
        panels.expect({**healthy, **dict.fromkeys(without, (1, "red"))})
        made.kill_all()
        unknown = ("Alarms", "Commit p99", "Writes", "Durability", "Leader changes (1 h)")
        panels.expect(
            {
                "Members with a leader": (0, "red"),
                "Leader": (0, "red"),
                "Fleet: Clusters without a leader": (1, "red"),
                **dict.fromkeys(without, (3, "red")),
                **dict.fromkeys((*unknown, "Fleet: Writes of all clusters", "Fleet: Clusters with an alarm"), NO_DATA),
            }
        )
        stage.wait_for('ALERTS{alertname="RaftKVNoLeader", alertstate="firing", job="outage"}')
        made.start()
        panels.expect({**healthy, **dict.fromkeys(without, (0, "green"))})
    stage.panels("unscraped", "unscraped").expect(dict.fromkeys((*healthy, *without), NO_DATA))


def corrupt(stage: Stage) -> None:
    """Writes are stopped as for a final backup, and then a member gets a CORRUPT alarm."""
    with monitored(stage, "corrupt", "adr") as (made, panels, _):
        maintenance, request = Client(made.leader()).maintenance, rpc_pb2.AlarmRequest
        member_id = maintenance.Status(rpc_pb2.StatusRequest()).header.member_id
        titles = ("Alarms", "Fleet: Clusters with an alarm")
        maintenance.Alarm(request(action=request.ACTIVATE, memberID=FENCE, alarm=rpc_pb2.CORRUPT))
        stage.wait_for('count_over_time(raftkv_alarm{job="corrupt"}[1m]) > 3')
        panels.expect(dict.fromkeys(titles, (0, "green")))
        with stage.expect_firing("a member has a CORRUPT alarm", "RaftKVCorruptAlarm", job="corrupt"):
            maintenance.Alarm(request(action=request.ACTIVATE, memberID=member_id, alarm=rpc_pb2.CORRUPT))
        panels.expect(dict.fromkeys(titles, (1, "red")))
        with stage.expect_resolved("RaftKVCorruptAlarm", job="corrupt"):
            maintenance.Alarm(request(action=request.DEACTIVATE, memberID=member_id, alarm=rpc_pb2.CORRUPT))


CONCURRENT: Final = (outage, corrupt)
TIMED: Final = (slow_disks, slow_links, flood, busy)
"""Scenarios that run one at a time, because other load would add to the latency that they attribute."""
