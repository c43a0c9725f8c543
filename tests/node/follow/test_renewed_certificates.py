"""`raftkv follow` and the archiver, which share their client, outlive their first certificates."""

from contextlib import closing
from pathlib import Path

import grpc
import pytest
from raftkv_node.backup.archive.cluster_client import ClusterClient, ClusterError
from raftkv_node.follow.source_shutdown import Endpoint
from raftkv_node.pb import rpc_pb2
from raftkv_node.remote.client import Access, Remote, RemoteError, Unreachable, stub

from tests.support.client.fake_member import FakeMember
from tests.support.engine.certificates import CertificateAuthority
from tests.support.polling import wait_until


@pytest.fixture
def ca(tmp_path):
    return CertificateAuthority(tmp_path)


@pytest.fixture
def member(ca):
    made = FakeMember()
    made.start(ca)
    yield made
    made.stop()


@pytest.fixture
def access(ca, member):
    pair = ca.pair("client", subject="first")
    return Access("source", (f"https://{member.endpoint}",), Path(ca.file), Path(pair.cert), Path(pair.key))


def replace_ca(member, directory):
    successor = CertificateAuthority(directory)
    successor.pair("client", subject="second")
    member.restart(successor)


@pytest.mark.slow
def test_follow_and_the_archiver_reconnect_with_a_new_ca_and_certificate(member, access, tmp_path):
    def read(channel, _):
        return stub("KV", channel).Range(rpc_pb2.RangeRequest(), timeout=30)

    with closing(Remote(access)) as remote, closing(ClusterClient(access)) as archiver:
        assert remote.read_header() == archiver._call(read).header
        replace_ca(member, tmp_path)
        assert remote.read_header().revision == member.revision
        wait_until("the archiver's next attempt", lambda: archiver._call(read), 20, retry_on=(ClusterError,))


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["other key", "half a certificate", "empty CA", "missing key"])
def test_half_written_files_change_nothing(ca, member, access, damage, capfd):
    with closing(Remote(access)) as remote:
        remote.read_header()
        {
            "other key": lambda: access.key.write_bytes(ca.pair("other").pem()[0]),
            "half a certificate": lambda: access.cert.write_bytes(access.cert.read_bytes()[:300]),
            "empty CA": lambda: access.cacert.write_bytes(b""),
            "missing key": access.key.unlink,
        }[damage]()
        for _ in range(2):
            remote.use_next_endpoint()
            assert remote.read_header().revision == member.revision
    assert capfd.readouterr().err.count("previous contents stay in use") == 1


@pytest.mark.slow
def test_a_call_that_a_restarting_etcd_closes_without_a_status_is_not_a_permanent_error(member, access):
    member.failing["Range"] = grpc.StatusCode.UNKNOWN, "Stream removed (Data frame with END_STREAM flag received)"
    with closing(Remote(access)) as remote, pytest.raises(Unreachable):
        remote.call(lambda channel: stub("KV", channel), "Range", rpc_pb2.RangeRequest(), 0.5)


def test_a_cutover_keeps_probing_a_source_that_restarts_with_a_new_ca(member, access, tmp_path):
    """The fence is checked only on an endpoint that answers."""
    endpoint = Endpoint(access.endpoints[0], access)
    wait_until("the first answer", lambda: endpoint.open_reason() == "it answers")
    replace_ca(member, tmp_path)
    wait_until("an answer with the new CA", lambda: endpoint.open_reason() == "it answers", 20)


def test_an_empty_ca_file_is_rejected_until_it_is_written(member, access):
    contents = access.cacert.read_bytes()
    access.cacert.write_bytes(b"")
    with closing(Remote(access)) as remote:
        for _ in range(2):
            with pytest.raises(RemoteError, match=r"the CA file .* is empty"):
                remote.channel()
        access.cacert.write_bytes(contents)
        assert remote.read_header().revision == member.revision
