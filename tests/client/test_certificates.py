"""The client uses renewed TLS files for new connections."""

import base64
import time
from codecs import BOM_UTF8
from pathlib import Path

import grpc
import grpc._channel
import pytest
from raftkv_client import Client, Tls, aio

from tests.support.client.secure import secure_cluster
from tests.support.engine.certificates import CertificateAuthority
from tests.support.polling import wait_until


@pytest.fixture
def ca(tmp_path, fake):
    made = CertificateAuthority(tmp_path)
    fake.restart(made)
    return made


@pytest.fixture
def tls(ca):
    pair = ca.pair("client", subject="first")
    return Tls(ca.file, pair.cert, pair.key)


@pytest.mark.long
def test_a_watch_continues_after_its_first_certificate_has_expired(tmp_path, aio_client):
    valid_seconds = 8
    with secure_cluster(tmp_path, 1) as cluster:
        cluster.ca.pair("client", days=(-1, valid_seconds / 86400))
        with (
            Client(cluster.urls, tls=cluster.tls) as threads,
            aio_client(cluster.urls, tls=cluster.tls) as tasks,
            threads.watch("k", timeout=90) as first,
            tasks.watch("k", timeout=90) as second,
        ):
            cluster.ca.pair("client")
            time.sleep(valid_seconds + 1)
            cluster.restart(cluster.members[0])
            for client in (threads, tasks):
                revision = client.put("k", "v").revision
                assert next(first).kv.mod_revision == next(second).kv.mod_revision == revision


def test_a_working_connection_is_kept_and_the_next_one_uses_the_new_ca(connect, fake, tls, tmp_path):
    with connect(fake.endpoint, tls=tls) as client:
        client.get("k")
        successor = CertificateAuthority(tmp_path)
        successor.pair("client", subject="second")
        client.get("k")
        assert fake.client_name == b"first"
        fake.restart(successor)
        client.get("k")
        assert fake.client_name == b"second"


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["old key", "half a certificate", "empty CA", "missing key"])
def test_half_written_files_change_nothing(connect, fake, ca, tls, damage, caplog):
    trusted, cert, key = Path(tls.ca_file), Path(tls.cert_file), Path(tls.key_file)
    with connect(fake.endpoint, tls=tls) as client:
        old_key, roots = key.read_bytes(), trusted.read_bytes()
        ca.pair("client", subject="second")
        {
            "old key": lambda: key.write_bytes(old_key),
            "half a certificate": lambda: cert.write_bytes(cert.read_bytes()[:300]),
            "empty CA": lambda: trusted.write_bytes(b""),
            "missing key": key.unlink,
        }[damage]()
        with client.watch("k") as watch:
            assert fake.client_name == b"first"
            assert caplog.text.count("previous contents stay in use") == 1
            trusted.write_bytes(roots)
            ca.pair("client", subject="third")
            fake.restart(ca)
            wait_until("the closed connection", lambda: not watch.connected)
        client.get("k")
        assert fake.client_name == b"third"


def test_a_replaced_channel_is_closed_only_after_its_calls_have_finished(connect, fake, ca, tls, monkeypatch):
    """Both executors are told that the connection is unusable, as after a GOAWAY."""
    closed = []
    for kind in (grpc._channel.Channel, grpc.aio._channel.Channel):
        monkeypatch.setattr(kind, "close", lambda self, close=kind.close: closed.append(self) or close(self))
    for module in ("threads", "tasks"):
        monkeypatch.setattr(f"raftkv_client.{module}._is_connected", lambda _: False)
    with connect(fake.endpoint, tls=tls) as client:
        with client.watch("k") as watch:
            ca.pair("client", subject="second")
            client.get("k")
            client.get("k")
            assert fake.client_name == b"second" and watch.connected and not closed
        client.get("k")
        assert len(closed) == 1


def test_files_with_byte_order_marks_and_crlf_work(connect, fake, tls, tmp_path):
    other = Path(CertificateAuthority(tmp_path, "other").file)
    for path in (other, *map(Path, (tls.ca_file, tls.cert_file, tls.key_file))):
        path.write_bytes(BOM_UTF8 + path.read_bytes().replace(b"\n", b"\r\n"))
    Path(tls.ca_file).write_bytes(other.read_bytes() + "# Zürich\n".encode() + Path(tls.ca_file).read_bytes())
    with connect(fake.endpoint, tls=tls) as client:
        client.get("k")
    assert fake.client_name == b"first"


DAMAGES = {
    "empty": lambda pem: b"",
    "only a byte order mark": lambda pem: BOM_UTF8,
    "truncated": lambda pem: pem[:100],
    "UTF-16": lambda pem: pem.decode().encode("utf-16"),
    "DER": lambda pem: base64.b64decode(b"".join(pem.splitlines()[1:-1])),
}


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("file", ["ca_file", "cert_file", "key_file"])
def test_the_constructor_names_an_unusable_file(tmp_path, file, damage):
    ca = CertificateAuthority(tmp_path)
    pair = ca.pair("client")
    tls = Tls(ca.file, pair.cert, pair.key)
    path = Path(getattr(tls, file))
    path.write_bytes(DAMAGES[damage](path.read_bytes()))
    for kind in (Client, aio.Client):
        with pytest.raises(ValueError, match=f"file {path} is "):
            kind(tls=tls)


def test_the_constructor_names_the_key_of_another_certificate(tmp_path):
    ca = CertificateAuthority(tmp_path)
    with pytest.raises(ValueError, match=r"other\.key .* does not match .*client\.crt"):
        Client(tls=Tls(ca.file, ca.pair("client").cert, ca.pair("other").key))
