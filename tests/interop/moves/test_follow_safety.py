"""`raftkv follow` never mixes two histories, and never mistakes a silent source for a stopped one."""

import shutil
import signal
import socket

import pytest
from raftkv_node.follow import continuity, source_shutdown
from raftkv_node.follow.parsers import CLOSED_SECONDS
from raftkv_node.follow.target import FOLLOWING, LOADING, Overtaken
from raftkv_node.pb import rpc_pb2
from raftkv_node.remote.client import Access, Remote
from raftkv_node.store.encoding import record, record_id

from tests.interop.moves.harness import Client, Follow, assert_same, new_replicator, urls, wait_until_caught_up
from tests.support.polling import wait_until
from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.processes import cluster

pytestmark = pytest.mark.slow


@pytest.fixture
def etcd(tmp_path):
    with cluster(tmp_path / "etcd", 1, "disk", (), EtcdProcess) as made:
        yield made


def write(client, numbers, value):
    return [client.put(b"k%d" % number, value) for number in numbers][-1]


@pytest.mark.parametrize("compacted", [False, True])
def test_replication_from_a_source_restored_from_backup_fails_even_if_its_revision_has_caught_up(
    etcd, tmp_path, compacted
):
    """Both histories write the same keys at the same revisions. Only the values differ."""
    member, snapshot = etcd.members[0], tmp_path / "backup.db"
    source = Client(member.endpoint)
    write(source, range(5), b"shared")
    member.control("snapshot", "save", str(snapshot))

    def restore():
        member.kill()
        shutil.rmtree(member.data_dir)
        member.restore(snapshot)
        member.start()
        etcd.wait_healthy()
        return Client(member.endpoint)

    write(restore(), range(5, 10), b"first")
    with cluster(tmp_path / "replica", 1, "disk") as replica:
        target = Client(replica.members[0].endpoint)
        follow = Follow(etcd, replica, tmp_path / "first")
        wait_until_caught_up(Client(member.endpoint), target)
        before = target.range()
        follow.kill()
        source = restore()
        last = write(source, range(5, 25), b"second")
        if compacted:
            source.compact(last)
        follow = Follow(etcd, replica, tmp_path / "second")
        assert follow.process.wait(60) == 1
        assert "different history" in follow.log_text()
        promoted = Follow(None, replica, tmp_path / "second", "--promote")
        assert promoted.process.wait(60) == 0, promoted.log_text()
        assert target.range().kvs == before.kvs, "the replica holds a state that the source really had"


def test_a_source_that_restarts_or_compacts_is_still_followed(etcd, tmp_path):
    member = etcd.members[0]
    source = Client(member.endpoint)
    write(source, range(10), b"a")
    with cluster(tmp_path / "replica", 1, "disk") as replica:
        target = Client(replica.members[0].endpoint)
        follow = Follow(etcd, replica, tmp_path / "follow")
        source.compact(wait_until_caught_up(source, target) - 2)
        member.kill()
        member.start()
        etcd.wait_healthy()
        source = Client(member.endpoint)
        write(source, range(5, 15), b"b")
        assert_same(source, target, wait_until_caught_up(source, target))
        follow.kill()
        source.kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=b"k1"), timeout=20)
        source.compact(write(source, range(8, 20), b"c") - 3)
        follow = Follow(etcd, replica, tmp_path / "follow")
        follow.wait_for("loading a new snapshot")
        assert_same(source, target, wait_until_caught_up(source, target))
        assert follow.end() == 0


def test_a_partly_replicated_revision_is_checked_against_the_source_before_resuming(etcd, tmp_path):
    source = Client(etcd.members[0].endpoint)
    with cluster(tmp_path / "replica", 1, "disk") as replica:
        target = Client(replica.members[0].endpoint)

        def follow(last):
            follower = new_replicator(etcd, replica, tmp_path)
            follower.run(lambda: follower.target.state.revision >= last)
            return follower.target

        def resume(steps, first_value):
            """The replica has the first record of a revision with two, as sent by a follower that was then killed."""
            puts = [rpc_pb2.PutRequest(key=b"%d/%d" % (steps.state.revision, n), value=b"source") for n in range(2)]
            txn = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=put) for put in puts])
            last = source.kv.Txn(txn, timeout=20).header.revision
            first = record(puts[0].key, last, last, 1, value=first_value, lease=0)
            steps.step(FOLLOWING, [(record_id(last, 0), first)])
            return follow(last)

        steps = resume(follow(source.put(b"shared")), b"source")
        assert_same(source, target)
        with pytest.raises(continuity.Diverged):
            resume(steps, b"another history")
        assert (steps.fetch_state().phase, steps.state.revision) == (FOLLOWING, 3)
        assert target.range().kvs == source.range(revision=3).kvs


def test_a_snapshot_load_by_a_second_replicator_is_not_mistaken_for_a_diverged_source(etcd, tmp_path):
    write(Client(etcd.members[0].endpoint), [0, 1, 0], b"a")
    with cluster(tmp_path / "replica", 1, "disk") as replica:
        ahead, behind = (new_replicator(etcd, replica, tmp_path) for _ in range(2))
        snapshot = ahead.source.snapshot(tmp_path / "snapshot.db")
        first, *others = snapshot.records()
        ahead.target.source = ahead.source.cluster_id_and_revision()[0]
        ahead.target.step(LOADING)
        ahead.target.step(LOADING, [first])
        behind.target.fetch_state()
        ahead.target.step(LOADING, others)
        continuity.check_snapshot_continues(snapshot, behind.target, tmp_path)
        behind.target.source = ahead.target.source
        with pytest.raises(Overtaken):
            behind.target.step(LOADING)


def test_a_hash_request_timeout_leaves_the_grpc_channel_open(monkeypatch):
    monkeypatch.setattr(continuity, "READ_SECONDS", 0.1)
    monkeypatch.setattr(continuity, "compare_keys", lambda *_: 0)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        remote = Remote(Access("source", (f"127.0.0.1:{silent.getsockname()[1]}",)))
        channel = remote.channel()
        continuity.check_same_state(remote, remote, 1)
        assert remote.channel() is channel
        remote.close()


def test_a_source_endpoint_counts_as_closed_only_if_its_shutdown_was_observed(etcd, monkeypatch):
    member, url = etcd.members[0], urls(etcd)
    endpoint = source_shutdown.Endpoint(url, Access("source", (url,)))
    wait_until("answer", lambda: endpoint.open_reason() == "it answers")

    def connecting_raises(error):
        def create_connection(*_, **__):
            raise error

        monkeypatch.setattr(socket, "create_connection", create_connection)

    # A Service without ready pods refuses new connections, and established ones continue.
    connecting_raises(ExceptionGroup("", [ConnectionRefusedError()]))
    assert endpoint.open_reason()
    monkeypatch.undo()
    member.kill()
    wait_until("closed endpoint", lambda: not endpoint.open_reason())
    assert "never saw it stop" in source_shutdown.Endpoint(url, Access("source", (url,))).open_reason()
    connecting_raises(socket.gaierror(socket.EAI_NONAME, "Name or service not known"))
    assert "does not resolve" in endpoint.open_reason()
    connecting_raises(ExceptionGroup("", [ConnectionRefusedError(), TimeoutError("timed out")]))
    assert "cannot be reached" in endpoint.open_reason()


def test_a_cutover_restarts_its_wait_for_source_shutdown_if_the_source_responds_again(monkeypatch):
    now, lines = [0.0], []

    class Clock:
        monotonic = staticmethod(lambda: now[0])
        sleep = staticmethod(lambda seconds: now.__setitem__(0, now[0] + seconds))

    monkeypatch.setattr(source_shutdown, "time", Clock)
    waiting = source_shutdown.ShutdownMonitor(Access("source", ()), CLOSED_SECONDS, lines.append)
    monkeypatch.setattr(waiting, "open_reasons", lambda: ["etcd (it answers)"] if 300 <= now[0] <= 310 else [])
    waiting.wait()
    assert now[0] == 310 + CLOSED_SECONDS
    assert all("--source-is-closed" in line for line in lines)


def test_ctrl_c_does_not_wait_for_a_call_that_hangs(etcd, tmp_path):
    """The call would block for a minute."""
    with cluster(tmp_path / "replica", 1, "disk") as replica:
        follow = Follow(etcd, replica, tmp_path / "follow")
        follow.wait_for("serves reads")
        replica.members[0].kill()
        Client(etcd.members[0].endpoint).put(b"k")
        with pytest.raises(Exception, match="timed out"):
            follow.process.wait(1)
        follow.process.send_signal(signal.SIGINT)
        assert follow.process.wait(15) == 0, follow.log_text()


def test_a_rotated_password_reaches_the_replica(etcd, tmp_path):
    member, password, token = etcd.members[0], tmp_path / "password", tmp_path / "token"
    member.control("user", "add", "root:old")
    member.control("auth", "enable")
    password.write_text("old\n")
    token.write_text("admin")
    flags = [f"--admin-token-file={token}"]
    flags += [f"--{side}{flag}" for side in ("source-", "") for flag in ("user=root", f"password-file={password}")]
    with cluster(tmp_path / "replica", 1, "disk", ("--admin-token-file", str(token))) as replica:
        follow = Follow(etcd, replica, tmp_path / "first", *flags)
        follow.wait_for("following: revision")
        follow.kill()
        source = Client(member.endpoint)
        login = source.auth.Authenticate(rpc_pb2.AuthenticateRequest(name="root", password="old"), timeout=20)
        change = rpc_pb2.AuthUserChangePasswordRequest(name="root", password="new")
        source.auth.UserChangePassword(change, metadata=[("token", login.token)], timeout=20)
        password.write_bytes(b"\xef\xbb\xbfnew\r\n")
        follow = Follow(etcd, replica, tmp_path / "second", *flags)
        follow.wait_for("following: revision")
        target = Client(replica.members[0].endpoint)
        assert target.auth.Authenticate(rpc_pb2.AuthenticateRequest(name="root", password="new"), timeout=20).token
        assert follow.end() == 0
        (tmp_path / "wrong").write_text("wrong")
        follow = Follow(etcd, replica, tmp_path / "third", *flags, f"--password-file={tmp_path / 'wrong'}")
        assert follow.process.wait(60) == 1
        assert "authentication failed for user root" in follow.log_text()
