"""A restore with default flags never reuses a revision that the lost cluster has served."""

import shutil

import pytest
from raftkv_node import cli
from raftkv_node.pb import rpc_pb2

from tests.support.server.processes import cluster
from tests.support.server.users import Client

pytestmark = pytest.mark.slow


def put(client, key, count):
    return [client.kv.Put(rpc_pb2.PutRequest(key=key, value=b"%d" % n)).header.revision for n in range(count)]


@pytest.fixture(scope="module")
def restored(tmp_path_factory):
    """A client of the restored cluster, the revisions of the lost writes, and those of as many new writes."""
    directory = tmp_path_factory.mktemp("restored")
    with cluster(directory, 1, "disk") as made:
        (member,), backup = made.members, str(directory / "backup.db")
        assert cli.main(["snapshot", "save", backup, f"--endpoints={member.endpoint}"]) == 0
        lost = put(Client(member), b"key", 10)
        member.kill()
        shutil.rmtree(member.data_dir)
        flags = [f"--data-dir={member.data_dir}", f"--name={member.name}"]
        assert (
            cli.main(["snapshot", "restore", backup, *flags, f"--initial-advertise-peer-urls={member.peer_url}"]) == 0
        )
        made.start()
        client = Client(member)
        yield client, lost, put(client, b"key", 10)


def test_a_resumed_watch_is_canceled_instead_of_skipping_events(restored):
    client, lost, new = restored
    answers = client.watch(rpc_pb2.WatchCreateRequest(key=b"key", start_revision=lost[4] + 1))
    answer = next(answer for answer in answers if answer.events or answer.canceled)
    assert (answer.canceled, answer.compact_revision, list(answer.events)) == (True, new[0] - 1, [])


def test_no_fencing_token_is_issued_twice(restored):
    _, lost, new = restored
    assert new[0] == lost[0] + 10**12


def test_a_stale_compare_and_swap_fails(restored):
    client, lost, _ = restored
    request = rpc_pb2.TxnRequest(success=[{"request_put": {"key": b"key", "value": b"stale"}}])
    request.compare.add(key=b"key", target=rpc_pb2.Compare.MOD, mod_revision=lost[-1])
    assert not client.kv.Txn(request).succeeded
