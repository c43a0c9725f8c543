"""`Client.from_binding` reads a mounted user Secret, and follows its changes."""

import base64
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest.mock import Mock

import pytest
from raftkv_client import Client, PermissionDenied
from raftkv_node.pb import rpc_pb2 as pb
from raftkv_node.remote.client import Remote, stub
from raftkv_operator.resources import connection_secret

from tests.support.client.clusters import ETCD, write_binding
from tests.support.client.secure import secure_cluster
from tests.support.engine.certificates import CertificateAuthority
from tests.support.polling import TIMEOUT_SECONDS, wait_until


def mount(directory, uri, user, password, **tls_files):
    """Writes the files of the Secret that the operator renders, with `uri` in place of the Service's address."""
    declared = Mock(secret_labels={}, secret_annotations={})
    declared.name = user
    owner = Mock(**{"names.service_host": "demo"})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(connection_secret, "common", Mock(**{"custom_metadata.return_value": {}}))
        data = connection_secret.connection(owner, declared, password, {})["data"]
    files = {name: base64.b64decode(value).decode() for name, value in data.items()}
    assert "uri" in files
    return write_binding(directory, **files | {"uri": uri} | tls_files)


@pytest.mark.slow
def test_a_running_client_follows_a_new_password_a_second_user_and_a_restore(connect, tmp_path, caplog):
    with secure_cluster(tmp_path, 1) as cluster, ThreadPoolExecutor() as threads:

        def administer(method, request):
            with closing(Remote(cluster.access)) as remote:
                getattr(stub("Auth", remote.channel()), method)(request, timeout=TIMEOUT_SECONDS, wait_for_ready=True)

        def add_user(name):
            administer("UserAdd", pb.AuthUserAddRequest(name=name, password="first"))
            administer("UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role="root"))

        cluster.wait_healthy()
        administer("RoleAdd", pb.AuthRoleAddRequest(name="root"))
        for name in ("root", "client", "app"):  # The certificate of `administer` names the user "client".
            add_user(name)
        administer("AuthEnable", pb.AuthEnableRequest())
        backup, pair = cluster.save(), cluster.ca.pair("nobody")
        paths = {"ca.crt": cluster.trusted, "tls.crt": tmp_path / pair.cert, "tls.key": tmp_path / pair.key}
        files = {name: path.read_text() for name, path in paths.items()}
        secret = mount(tmp_path / "secret", cluster.urls[0], "app", "first", **files)

        with connect.from_binding(secret, timeout=TIMEOUT_SECONDS) as client, client.watch("k") as watch:
            event = threads.submit(next, watch)
            administer("UserChangePassword", pb.AuthUserChangePasswordRequest(name="app", password="second"))
            cluster.restart(cluster.members[0])
            with pytest.raises(PermissionDenied, match="authentication failed"):
                client.get("k")
            wait_until("the watch's failed login", lambda: "authentication failed" in caplog.text)
            write_binding(secret, password="second")
            assert client.put("k", "1").revision == event.result(TIMEOUT_SECONDS).kv.mod_revision

            add_user("app-2")
            write_binding(secret, username="app-2", password="first")
            administer("UserDelete", pb.AuthUserDeleteRequest(name="app"))
            assert client.get("k").value == b"1"

            cluster.restore(backup)
            for number in range(30 if ETCD else 0):  # etcd holds a request until its log reaches the token's index.
                administer("RoleAdd", pb.AuthRoleAddRequest(name=str(number)))
            (secret / "password").unlink()
            with pytest.raises(PermissionDenied, match="secret/password cannot be read"):
                client.get("k")
            write_binding(secret, username="app", password="first")
            assert client.get("k") is None


def test_a_secret_without_tls_or_with_only_a_ca_is_accepted(tmp_path):
    assert Client.from_binding(mount(tmp_path / "plain", "http://demo:2379", "app", "x")).endpoint == "demo:2379"
    CertificateAuthority(mount(tmp_path / "tls", "https://demo:2379", "app", "x"))
    assert Client.from_binding(tmp_path / "tls").endpoint == "demo:2379"


def test_files_with_byte_order_marks_and_line_ends_give_the_password_that_the_operator_sets(tmp_path):
    files = {"uri": "http://demo", "username": "app", "password": " a b "}
    client = Client.from_binding(write_binding(tmp_path, **{name: f"\ufeff{text}\r\n" for name, text in files.items()}))
    secret = {"data": {"password": base64.b64encode((tmp_path / "password").read_bytes())}}
    assert client.endpoint == "demo:2379"
    assert client._members.login.read_credentials() == ("app", connection_secret.password_in(secret))


@pytest.mark.parametrize("name", ["uri", "username", "password"])
@pytest.mark.parametrize("content", [None, b"", "x".encode("utf-16")])
def test_a_missing_or_unusable_file_is_named_at_once(tmp_path, name, content):
    path = mount(tmp_path, "http://demo:2379", "app", "x") / name
    path.unlink() if content is None else path.write_bytes(content)
    with pytest.raises(ValueError, match=f"the file {path} .*: mount a user's Secret"):
        Client.from_binding(tmp_path)
