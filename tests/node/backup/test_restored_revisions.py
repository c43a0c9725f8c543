"""A restore with default flags never reuses a revision, even if the same file was restored before."""

import shutil
from unittest.mock import Mock

import grpc
import pytest
from raftkv_node import cli
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.member.first_revision import RETRY_SECONDS, FirstRevision
from raftkv_node.util.revisions import MIN_GAP, clock_revision

from tests.support.backup.archive_world import World
from tests.support.polling import wait_until
from tests.support.revisions import CLOCK, NOW
from tests.support.server.processes import cluster
from tests.support.server.users import Client


def put(client, key, count):
    return [client.kv.Put(rpc_pb2.PutRequest(key=key, value=b"%d" % n)).header.revision for n in range(count)]


def save(member, file):
    assert cli.main(["snapshot", "save", str(file), f"--endpoints={member.endpoint}"]) == 0


def restore(made, file):
    """Replaces the data of all members, and leaves them stopped."""
    for member in made.members:
        member.kill()
        shutil.rmtree(member.data_dir)
        flags = [f"--data-dir={member.data_dir}", f"--name={member.name}"]
        flags += [f"--initial-cluster={made.initial_cluster()}", f"--initial-advertise-peer-urls={member.peer_url}"]
        assert cli.main(["snapshot", "restore", str(file), *flags]) == 0


@pytest.fixture(scope="module", params=[1, 2], ids=["backup of a new cluster", "backup of a restored cluster"])
def restored(request, tmp_path_factory):
    """A client after the second restore of one file, the revisions after the first, and those of 30 new writes."""
    directory = tmp_path_factory.mktemp("restored")
    with cluster(directory, 1, "disk") as made:
        (member,) = made.members
        for generation in range(request.param):
            save(member, backup := directory / f"{generation}.db")
            restore(made, backup)
            made.start()
        lost = put(Client(member), b"key", 30)
        restore(made, backup)
        made.start()
        client = Client(member)
        yield client, lost, put(client, b"key", 30)


@pytest.mark.slow
def test_a_resumed_watch_is_canceled_instead_of_skipping_events(restored):
    client, lost, new = restored
    answers = client.watch(rpc_pb2.WatchCreateRequest(key=b"key", start_revision=lost[18] + 1))
    answer = next(answer for answer in answers if answer.events or answer.canceled)
    assert (answer.canceled, answer.compact_revision, list(answer.events)) == (True, new[0] - 1, [])


@pytest.mark.slow
def test_no_fencing_token_is_issued_twice(restored):
    _, lost, new = restored
    assert lost[-1] < new[0] < 10**14


@pytest.mark.slow
def test_a_stale_compare_and_swap_fails(restored):
    client, lost, _ = restored
    request = rpc_pb2.TxnRequest(success=[{"request_put": {"key": b"key", "value": b"stale"}}])
    request.compare.add(key=b"key", target=rpc_pb2.Compare.MOD, mod_revision=lost[-1])
    assert not client.kv.Txn(request).succeeded


@pytest.mark.slow
def test_separately_restored_members_serve_nothing_until_they_agree_on_the_revision(tmp_path):
    read = rpc_pb2.RangeRequest(key=b"key", serializable=True)
    with cluster(tmp_path, 3, "disk") as made:
        first, *others = made.members
        put(Client(first), b"key", 1)
        save(first, tmp_path / "backup.db")
        restore(made, tmp_path / "backup.db")
        earliest = clock_revision()
        first.start()
        wait_until("the closed member", lambda: "NOT OPEN" in first.get("/health")[1])
        with grpc.insecure_channel(first.endpoint) as channel, pytest.raises(grpc.RpcError) as caught:
            rpc_pb2_grpc.KVStub(channel).Range(read, timeout=1)
        assert caught.value.code() == grpc.StatusCode.DEADLINE_EXCEEDED
        for member in others:
            member.start()
        made.wait_healthy()
        revision = Client(first).kv.Range(read).header.revision
        assert earliest < revision < clock_revision()
        for member in made.members:
            member.kill()
        made.start()
        for member in made.members:
            response = Client(member).kv.Range(read)
            assert (response.header.revision, response.count) == (revision, 1), "raised once"


def test_only_the_first_proposal_of_leaders_with_different_clocks_has_an_effect(tmp_path):
    with World(tmp_path) as world:
        log = world.cluster()
        log.put("a")
        entries = len(log.log)
        writes = Mock(accept=lambda kind, _calls, payloads, _now: log.propose(kind, *payloads))
        for seconds in (NOW, NOW + 300, NOW - 300):
            FirstRevision(writes, lambda seconds=seconds: seconds * 1000, Mock()).tick(0, 2, 2 * MIN_GAP)
        assert len(log.log) == entries + 3
        assert (log.store.revision, log.store.compact_revision) == (CLOCK, CLOCK)


def test_a_leader_without_a_usable_clock_logs_that_and_proposes_once_it_is_set():
    writes, logger = Mock(), Mock()
    proposer = FirstRevision(writes, Mock(side_effect=[0, NOW * 1000]), logger)
    proposer.tick(0, 2, 2 * MIN_GAP)
    assert "set the clock" in logger.error.call_args.kwargs["reason"] and not writes.accept.called
    proposer.tick(RETRY_SECONDS, 2, 2 * MIN_GAP)
    assert writes.accept.called
