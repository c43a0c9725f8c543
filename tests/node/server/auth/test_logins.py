"""Authentication and authorization across the members of a real cluster."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, election_pb2, lock_pb2, rpc_pb2

from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, NodeProcess, channel, cluster
from tests.support.server.users import READ, READWRITE, SECONDS, Client, add_user, enable, grant, refusal

pytestmark = pytest.mark.slow

Code = grpc.StatusCode
DENIED = (Code.PERMISSION_DENIED, "etcdserver: permission denied")
NO_USER = (Code.INVALID_ARGUMENT, "etcdserver: user name is empty")
INVALID_TOKEN = (Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
PASSWORD = "correct-horse-battery-staple"


def put(key: bytes, **more: Any) -> Any:
    return rpc_pb2.PutRequest(key=key, value=b"v", **more)


def range_of(key: bytes, end: bytes = b"", **more: Any) -> Any:
    return rpc_pb2.RangeRequest(key=key, range_end=end, **more)


def watch(key: bytes, end: bytes = b"", **more: Any) -> Any:
    return rpc_pb2.WatchCreateRequest(key=key, range_end=end, **more)


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster(tmp_path_factory.mktemp("logins"), 3, "adr", ("--bcrypt-cost", "4")) as made:
        yield made


@pytest.fixture(scope="module")
def root(three: Cluster) -> Client:
    made = enable(three.members[0])
    add_user(made, "ann", (READWRITE, b"a/", b"a0"), password=PASSWORD)
    return made


def test_a_new_token_is_valid_on_every_member_immediately(three: Cluster, root: Client) -> None:
    for number in range(10):
        ann = Client(three.members[number % 3]).log_in("ann", PASSWORD)
        for member in three.members:
            there = ann.at(member)
            key = b"a/%d" % number
            if number % 2:
                assert there.kv.Range(range_of(key, serializable=True)).header.revision
            there.kv.Put(put(key))
            assert there.kv.Range(range_of(key)).count == 1
            stream = there.watch(watch(key))
            assert next(stream).created
            assert refusal(there.kv.Put, put(b"b")) == DENIED


def test_role_grants_and_user_deletions_apply_on_every_member_immediately(three: Cluster, root: Client) -> None:
    for number in range(5):
        name = f"new{number}"
        add_user(root, name)
        tokens = [Client(member).log_in(name) for member in three.members]
        root.auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user=name, role="root"))
        for user in tokens:
            assert user.auth.UserList(rpc_pb2.AuthUserListRequest()).users
        root.auth.UserDelete(rpc_pb2.AuthUserDeleteRequest(name=name))
        for user in tokens:
            assert refusal(user.kv.Range, range_of(b"a/")) == INVALID_TOKEN


def test_snapshot_permission_is_checked_when_the_request_arrives_not_when_the_stream_opens(
    three: Cluster, root: Client
) -> None:
    """A client may open the stream long before it sends the request."""
    add_user(root, "saver")
    root.auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user="saver", role="root"))
    saver = root.log_in("saver")
    ask = threading.Event()

    def requests() -> Iterator[Any]:
        ask.wait(SECONDS)
        yield rpc_pb2.SnapshotRequest()

    save = saver.channel.stream_stream(
        "/etcdserverpb.Maintenance/Snapshot",
        rpc_pb2.SnapshotRequest.SerializeToString,
        rpc_pb2.SnapshotResponse.FromString,
    )
    pieces = save(requests(), timeout=SECONDS, metadata=saver.metadata)
    time.sleep(0.5)  # Lets the stream open. If it opens later, the test is weaker but passes.
    root.auth.UserRevokeRole(rpc_pb2.AuthUserRevokeRoleRequest(name="saver", role="root"))
    ask.set()
    with pytest.raises(grpc.RpcError) as failure:
        next(pieces)
    assert (failure.value.code(), failure.value.details()) == DENIED


def test_a_call_forwarded_to_the_leader_is_authorized_as_the_original_user(three: Cluster, root: Client) -> None:
    """Followers forward these calls to the leader."""
    ann = root.log_in("ann", PASSWORD)
    lease = root.lease.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=600)).ID
    root.kv.Put(put(b"secret", lease=lease))
    ask = rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True)
    remove = rpc_pb2.MemberRemoveRequest(ID=12345)
    for member in three.members:
        assert refusal(root.at(member).cluster.MemberRemove, remove)[1] == "etcdserver: member not found"
        assert refusal(ann.at(member).cluster.MemberRemove, remove) == DENIED
        assert refusal(Client(member).cluster.MemberRemove, remove) == NO_USER
        assert list(root.at(member).lease.LeaseTimeToLive(ask).keys) == [b"secret"]
        assert refusal(ann.at(member).lease.LeaseTimeToLive, ask) == DENIED
        assert refusal(ann.at(member).lease.LeaseLeases, rpc_pb2.LeaseLeasesRequest()) == DENIED
        assert ann.at(member).lease.LeaseTimeToLive(rpc_pb2.LeaseTimeToLiveRequest(ID=lease)).grantedTTL == 600
        assert refusal(Client(member).lease.LeaseTimeToLive, ask) == NO_USER
    root.lease.LeaseRevoke(rpc_pb2.LeaseRevokeRequest(ID=lease))


def test_a_watch_is_cancelled_when_its_read_permission_is_revoked(three: Cluster, root: Client) -> None:
    """etcd keeps such a watch open."""
    add_user(root, "bob", (READ, b"b/", b"b0"), (READ, b"c", b""))
    for member in three.members:
        bob = Client(member).log_in("bob")
        stream = bob.watch(watch(b"b/", b"b0"), watch(b"c"))
        assert [next(stream).created, next(stream).created] == [True, True]
        root.kv.Put(put(b"b/1"))
        assert next(stream).events[0].kv.key == b"b/1"
        root.auth.RoleRevokePermission(rpc_pb2.AuthRoleRevokePermissionRequest(role="bob", key=b"b/", range_end=b"b0"))
        root.kv.Put(put(b"b/2"))
        root.kv.Put(put(b"c"))
        ended, event = next(stream), next(stream)
        assert (ended.canceled, ended.watch_id) == (True, 0)
        assert ended.cancel_reason == "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
        assert (event.watch_id, event.events[0].kv.key) == (1, b"c")
        grant(root, "bob", READ, b"b/", b"b0")


def test_revoking_a_permission_cancels_lock_waiters_and_election_observers(three: Cluster, root: Client) -> None:
    add_user(root, "eve", (READWRITE, b"q/", b"q0"))
    held = root.lock.Lock(lock_pb2.LockRequest(name=b"q/lock")).key
    led = root.election.Campaign(election_pb2.CampaignRequest(name=b"q/led", value=b"one")).leader
    eve = root.log_in("eve")
    stream = eve.election.Observe(election_pb2.LeaderRequest(name=b"q/led"))
    assert next(stream).kv.value == b"one"
    waiting = eve.lock.stub.Lock.future(lock_pb2.LockRequest(name=b"q/lock"), timeout=SECONDS, metadata=eve.metadata)
    wait_until("waiting", lambda: root.kv.Range(range_of(b"q/lock/", b"q/lock0")).count == 2)
    root.auth.RoleRevokePermission(rpc_pb2.AuthRoleRevokePermissionRequest(role="eve", key=b"q/", range_end=b"q0"))
    root.election.Proclaim(election_pb2.ProclaimRequest(leader=led, value=b"two"))
    assert refusal(next, stream) == (Code.UNKNOWN, DENIED[1])
    assert refusal(waiting.result) == (Code.UNKNOWN, DENIED[1])
    root.lock.Unlock(lock_pb2.UnlockRequest(key=held))


def test_keep_alive_and_range_streams_check_the_permissions_of_their_user(three: Cluster, root: Client) -> None:
    ann = root.log_in("ann", PASSWORD)
    own, foreign = (root.lease.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=600)).ID for _ in range(2))
    root.kv.Put(put(b"a/leased", lease=own))
    root.kv.Put(put(b"secret", lease=foreign))

    def keep(client: Client, lease: int) -> Any:
        return next(client.lease.LeaseKeepAlive(iter([rpc_pb2.LeaseKeepAliveRequest(ID=lease)]))).TTL

    def pieces(client: Client, end: bytes) -> list[Any]:
        return list(client.kv.RangeStream(range_of(b"a/", end)))

    for member in three.members:
        at, nobody = ann.at(member), Client(member)
        assert keep(at, own) == 600
        assert refusal(keep, at, foreign) == DENIED
        assert refusal(keep, nobody, own) == NO_USER
        assert refusal(keep, Client(member, "void"), own) == INVALID_TOKEN
        assert pieces(at, b"a0")[-1].range_response.count >= 1
        for client, end, error in (
            (at, b"a1", DENIED),
            (nobody, b"a0", NO_USER),
            (Client(member, "void"), b"a0", INVALID_TOKEN),
        ):
            assert refusal(pieces, client, end) == error


def test_the_admin_api_of_a_standalone_cluster_requires_the_root_role(three: Cluster, root: Client) -> None:
    """With authentication disabled, this API requires no credentials."""
    ann = root.log_in("ann", PASSWORD)
    with channel(three.leader().endpoint) as connection:
        stub = admin_pb2_grpc.AdminStub(connection)

        def remove(client: Client | None) -> Any:
            metadata = client.metadata if client is not None else ()
            return stub.RemoveMember(admin_pb2.RemoveMemberRequest(member_id=1), timeout=SECONDS, metadata=metadata)

        assert refusal(remove, None) == NO_USER
        assert refusal(remove, ann) == DENIED
        assert refusal(remove, root)[0] == Code.ABORTED, "authorized, but the configuration index is stale"
        assert stub.Describe(admin_pb2.DescribeRequest(), timeout=SECONDS, metadata=root.metadata).version
        assert refusal(stub.Describe, admin_pb2.DescribeRequest()) == NO_USER


def test_passwords_and_tokens_are_not_written_to_disk(three: Cluster, root: Client) -> None:
    ann = root.log_in("ann", PASSWORD)
    ann.kv.Put(put(b"a/written"))
    refusal(Client(three.members[0], ann.token[:-1]).kv.Put, put(b"a/written"))
    three.wait_healthy()  # After a linearizable read, each member has the write in its log.
    for member in three.members:
        files = [file for file in member.folder.rglob("*") if file.is_file()]
        rings = Path(member.arguments[member.arguments.index("--adr-path") + 1])
        files += [file for file in rings.rglob("*") if file.is_file()]
        contents = {}
        for file in files:
            with suppress(FileNotFoundError):  # The running member renames its temporary files.
                contents[file] = file.read_bytes()
        assert any(b"a/written" in data for data in contents.values()), "the searched files include the log"
        for file, data in contents.items():
            assert PASSWORD.encode() not in data, file
            assert ann.token.encode() not in data, file


def test_password_checks_do_not_block_other_requests(tmp_path: Path) -> None:
    """The event loop keeps running while bcrypt checks a password."""
    with cluster(tmp_path, 1, "adr", ("--bcrypt-cost", "13")) as one:
        nobody = Client(one.members[0])
        nobody.auth.UserAdd(rpc_pb2.AuthUserAddRequest(name="root", password="pw"))
        nobody.auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
        nobody.auth.AuthEnable(rpc_pb2.AuthEnableRequest())
        root = nobody.log_in("root")
        began = time.monotonic()
        logins = [
            nobody.auth.stub.Authenticate.future(rpc_pb2.AuthenticateRequest(name="root", password=password))
            for password in ("no", "no", "no", "pw")  # Only the wrong ones need bcrypt after the first login.
        ]
        served = 0
        while not all(one.done() for one in logins):
            root.kv.Put(put(b"k%d" % served))
            served += 1
        assert served > 20 * (time.monotonic() - began)
        assert [one.exception() is None for one in logins] == [False, False, False, True]


def restart(member: NodeProcess) -> None:
    member.kill()
    member.start()
    wait_until("healthy member", member.healthy)


def test_authentication_stays_enabled_after_a_restart(three: Cluster, root: Client) -> None:
    member = next(one for one in three.members if one is not three.leader())
    restart(member)
    assert refusal(Client(member).kv.Range, range_of(b"a/")) == NO_USER
    ann = Client(member).log_in("ann", PASSWORD)
    assert ann.kv.Range(range_of(b"a/", b"a0")).count


def test_auto_compaction_works_with_authentication_enabled(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "adr", ("--bcrypt-cost", "4", "--auto-compaction-retention", "1s")) as one:
        root = enable(one.members[0])
        first = root.kv.Put(put(b"k")).header.revision
        root.kv.Put(put(b"k"))

        def compacted() -> bool:
            root.kv.Put(put(b"k"))
            stream = root.watch(watch(b"k", start_revision=first))
            return any(next(stream).compact_revision for _ in range(2))

        wait_until("compaction", compacted)


def test_enabling_authentication_cancels_anonymous_watches(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "adr", ("--bcrypt-cost", "4")) as one:
        nobody = Client(one.members[0])
        stream, idle = nobody.watch(watch(b"k")), nobody.watch()
        assert next(stream).created
        root = enable(one.members[0])
        assert refusal(next, stream)[0] == Code.UNAVAILABLE, "clients reopen the stream on this code"
        idle.cancel()
        root.kv.Put(put(b"k"))
        again = nobody.watch(watch(b"k", start_revision=1))
        assert next(again).cancel_reason == "rpc error: code = InvalidArgument desc = etcdserver: user name is empty"
