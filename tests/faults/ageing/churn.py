"""A cluster with constant live data, in which everything else is created and deleted under names that never repeat.

Nothing here reads metrics or status after the start.
"""

from __future__ import annotations

import shutil
import time
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import grpc
from raftkv_client import Client, Tls
from raftkv_node.pb import election_pb2, election_pb2_grpc, lock_pb2, lock_pb2_grpc, rpc_pb2, rpc_pb2_grpc

from tests.faults.ageing import census, probed
from tests.faults.chaos.certificates import Certificates
from tests.support.machine import free_ports
from tests.support.polling import wait_until
from tests.support.server import users
from tests.support.server.processes import NodeProcess, cluster

FLAGS = (
    *("--heartbeat-interval=20", "--election-timeout=2000", "--bcrypt-cost=4", "--max-learners=2"),
    *("--log-retention-bytes=1Mi", "--scrub-interval=10s", "--watch-progress-notify-interval=1s"),
)
LIVE_KEYS = 8
YEAR_SECONDS = 365 * 86400


class ProbedMember(NodeProcess):
    def command(self) -> list[str]:
        return [*probed.command(self.folder), *super().command()[1:]]


class ProbedCommand(NodeProcess):
    def command(self) -> list[str]:
        return [*probed.command(self.folder), *self.arguments]


class Churn:
    """The processes that stay up, and the work that ages them. `stack` stops the processes."""

    def __init__(self, stack: ExitStack, root: Path, voters: int) -> None:
        self._stack, self._root = stack, root
        self._certificates = Certificates(root)
        self._certificates.renew("member", "localhost")
        self._flags = (*FLAGS, *self._certificates.arguments("member"))
        self._make = partial(ProbedMember, tls_context=self._certificates.client_context())
        self.cluster = stack.enter_context(cluster(root, voters, "adr", self._flags, self._make))
        self._voters = list(self.cluster.members)
        self._leader = self.cluster.leader()
        self._others: list[NodeProcess] = []
        self._tls = Tls(*(flag.partition("=")[2] for flag in self._certificates.client_arguments("--")))
        self._admins = {one.name: self._connect(one) for one in self._voters}
        users.add_user(self._admin, "root")
        users.add_user(self._admin, "client")  # The name in the client certificate.
        self._admin.auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user="client", role="root"))
        self._admin.auth.AuthEnable(rpc_pb2.AuthEnableRequest())
        # A follower treats a certificate's calls as anonymous until it has applied that entry.
        self.cluster.wait_healthy()
        self._client = stack.enter_context(Client(self._voters[0].endpoint, tls=self._tls, timeout=users.SECONDS))
        self._events = stack.enter_context(self._client.watch("counter", previous=True))
        self._revisions: list[int] = []
        self.removed_ids: list[int] = []
        self.rounds = 0

    def _connect(self, member: NodeProcess) -> users.Client:
        return users.Client(
            member, connection=self._stack.enter_context(self._certificates.open_channel(member.endpoint))
        )

    @property
    def _admin(self) -> users.Client:
        return self._admins[self._leader.name]

    def start_copies(self) -> None:
        """Adds a non-voting member, an archiver, and `raftkv follow` with its replica cluster."""
        self._add_member("non-voter")
        (replica,) = self._stack.enter_context(cluster(self._root / "replica", 1, "disk", FLAGS, ProbedMember)).members
        replica.name = "replica"
        self._others.append(replica)
        urls, tls = ",".join(f"https://{one.endpoint}" for one in self._voters), self._certificates.client_arguments
        archive = [str(self._root / "archive/data"), "--every=1s", "--snapshot-every=5s", "--keep-snapshots=2"]
        follow = [f"--endpoints={replica.endpoint}", "--user=root:pw", f"--buffer={self._root / 'follow/data'}"]
        for arguments in (
            ["archive", *archive, f"--endpoints={urls}", *tls("--")],
            ["follow", *follow, f"--source={urls}", *tls("--source-")],
        ):
            process = ProbedCommand(arguments[0], self._root / arguments[0], 0, 0, arguments)
            process.start()
            self._stack.callback(process.kill)
            self._others.append(process)

    def run_round(self) -> None:
        """Churns keys, leases, watches, locks, logins, users, connections, certificates and leaders."""
        self.rounds += 1
        name = f"churn-{self.rounds}"
        member = self._voters[self.rounds % len(self._voters)]
        users.add_user(self._admin, name, (users.READWRITE, b"churn-", b"churn."))
        with Client(member.endpoint, user=name, password="pw", tls=self._tls, timeout=users.SECONDS) as client:
            first = client.put(name, bytes(1000)).revision
            client.delete(f"churn-{self.rounds - LIVE_KEYS}")
            client.put(name, "new", timeout=YEAR_SECONDS)
            with client.watch_prefix(name, start_revision=first, previous=True) as events:
                next(events)
                client.get_prefix("churn-", revision=first, limit=1)
        with self._client.lock(f"{name}/lock") as lock:
            self._client.put(f"{name}/leased", "", lease=lock.lease.id)
            self._use_services(self._admins[member.name], name.encode(), lock.lease.id)
        self._admin.auth.UserDelete(rpc_pb2.AuthUserDeleteRequest(name=name))
        self._admin.auth.RoleDelete(rpc_pb2.AuthRoleDeleteRequest(role=name))
        self._revisions.append(self._client.put("counter", name).revision)
        next(self._events)
        if len(self._revisions) > 2:
            self._admin.kv.Compact(rpc_pb2.CompactionRequest(revision=self._revisions.pop(0), physical=True))
        if self.rounds % 5 == 0:
            self._certificates.renew("member", name)
            self._move_leader(member)

    def _use_services(self, client: users.Client, name: bytes, lease: int) -> None:
        """Uses the calls that last for several turns, and abandons some of them."""
        channel, seconds = client.channel, users.SECONDS
        next(rpc_pb2_grpc.LeaseStub(channel).LeaseKeepAlive(iter([rpc_pb2.LeaseKeepAliveRequest(ID=lease)]), seconds))
        client.lease.LeaseTimeToLive(rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True))
        client.election.Campaign(election_pb2.CampaignRequest(name=name + b"/election", lease=lease))
        leaders = election_pb2_grpc.ElectionStub(channel).Observe(
            election_pb2.LeaderRequest(name=name + b"/election"), seconds
        )
        next(leaders)
        waiting = self._client.grant(60)
        with suppress(grpc.RpcError):
            lock_pb2_grpc.LockStub(channel).Lock(lock_pb2.LockRequest(name=name + b"/lock", lease=waiting), 0.03)
        self._client.revoke(waiting)
        leaders.cancel()
        list(rpc_pb2_grpc.KVStub(channel).RangeStream(rpc_pb2.RangeRequest(key=b"c", range_end=b"d"), seconds))
        users.refusal(client.kv.Put, rpc_pb2.PutRequest(key=name, lease=waiting))
        users.refusal(client.kv.Range, rpc_pb2.RangeRequest(key=name, revision=1 << 60))
        users.refusal(client.auth.Authenticate, rpc_pb2.AuthenticateRequest(name=name, password="wrong"))

    def _move_leader(self, target: NodeProcess) -> None:
        listed = self._admin.cluster.MemberList(rpc_pb2.MemberListRequest()).members
        (target_id,) = (one.ID for one in listed if target.peer_url in one.peerURLs)
        for admin in self._admins.values():
            with suppress(grpc.RpcError):  # Only the leader accepts the call.
                admin.maintenance.MoveLeader(rpc_pb2.MoveLeaderRequest(targetID=target_id))
                self._leader = target
                return self.cluster.wait_healthy()
        raise AssertionError(f"no member transferred leadership to {target.name}")

    def maintain(self) -> None:
        """Churns a member, a backup and an expiring lease. Only the last voter is defragmented."""
        self._client.put(f"expiring-{self.rounds}", "", lease=self._client.grant(1))
        list(self._admin.maintenance.Snapshot(rpc_pb2.SnapshotRequest()))
        self._admin.maintenance.HashKV(rpc_pb2.HashKVRequest())
        self._admins[self._voters[-1].name].maintenance.Defragment(rpc_pb2.DefragmentRequest())
        self.removed_ids.append(self._add_member(f"member-{self.rounds}"))
        self._admin.cluster.MemberRemove(rpc_pb2.MemberRemoveRequest(ID=self.removed_ids[-1]))
        removed = self.cluster.members.pop()
        removed.kill()
        shutil.rmtree(removed.folder)
        # Each new leader renews all leases, so quick rounds would let these keys accumulate.
        wait_until("the lease's expiry", lambda: self._client.get(f"expiring-{self.rounds}") is None)

    def _add_member(self, name: str) -> int:
        member = self._make(name, self._root / name, *free_ports(2))
        added = self._admin.cluster.MemberAdd(rpc_pb2.MemberAddRequest(peerURLs=[member.peer_url], isLearner=True))
        self.cluster.members.append(member)
        joining = [f"--initial-cluster={self.cluster.initial_cluster()}", "--initial-cluster-state=existing"]
        member.arguments = [*self._flags, *joining]
        member.start()
        wait_until(f"healthy {name}", member.healthy)
        return added.member.ID

    def take_census(self) -> dict[str, census.Census]:
        """Returns the census of each process and its files, by the process's name."""
        time.sleep(3 if self._others else 0.2)  # Lets the copies and the background threads catch up.
        found = {}
        for one in (*self.cluster.members, *self._others):
            assert one.running, f"{one.name} has exited:\n{one.log_text()[-3000:]}"
            found[one.name] = probed.take_census(one.folder) + census.of_directory(one.data_dir)
        return found

    def stale_series(self) -> list[str]:
        """Scrapes the members, and returns the series that name something deleted. Call it only at the end."""
        names = ["churn-", *(f'"{member_id:x}"' for member_id in self.removed_ids)]
        pages = [one.get("/metrics") for one in self.cluster.members]
        assert all(status == 200 for status, _ in pages)
        lines = (line for _, page in pages for line in page.splitlines())
        return sorted({line.partition("{")[0] for line in lines if any(name in line for name in names)})
