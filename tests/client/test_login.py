"""The Python client with password authentication and mutual TLS."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from raftkv_client import Client, PermissionDenied, Tls, Unavailable
from raftkv_node.pb import auth_pb2, rpc_pb2, rpc_pb2_grpc

from tests.support.client.clusters import endpoints, make_member, members
from tests.support.engine.certificates import CertificateAuthority
from tests.support.machine import free_ports
from tests.support.server.processes import Cluster, channel


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster with auth enabled and two users: root, and a reader of the prefix open/."""
    with members(tmp_path_factory.mktemp("login"), 1, "--bcrypt-cost", "4") as made:
        with channel(endpoints(made)[0]) as connection:
            auth = rpc_pb2_grpc.AuthStub(connection)
            for name in ("root", "reader"):
                auth.UserAdd(rpc_pb2.AuthUserAddRequest(name=name, password=f"{name}'s"))
                auth.RoleAdd(rpc_pb2.AuthRoleAddRequest(name=name))
                auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user=name, role=name))
            permission = auth_pb2.Permission(permType="READ", key=b"open/", range_end=b"open0")
            auth.RoleGrantPermission(rpc_pb2.AuthRoleGrantPermissionRequest(name="reader", perm=permission))
            try:
                auth.AuthEnable(rpc_pb2.AuthEnableRequest())
            except grpc.RpcError as error:
                if error.code() != grpc.StatusCode.UNIMPLEMENTED:
                    raise
                pytest.skip("these members do not ask for logins yet")
        yield made


def test_user_is_limited_to_the_granted_permissions(guarded: Cluster) -> None:
    with Client(endpoints(guarded), user="root", password="root's") as root:
        root.put("open/door", "ajar")
        root.put("closed", "x")
    with Client(endpoints(guarded), user="reader", password="reader's") as reader:
        assert len(reader.get_prefix("open/")) == 1
        with pytest.raises(PermissionDenied, match="etcdserver: permission denied"):
            reader.put("open/door", "shut")
        with pytest.raises(PermissionDenied), reader.watch("closed") as watch:
            next(watch)


def test_missing_or_wrong_credentials_raise_permission_denied(guarded: Cluster) -> None:
    with Client(endpoints(guarded)) as nobody, pytest.raises(PermissionDenied, match="user name is empty"):
        nobody.get("open/door")
    wrong = Client(endpoints(guarded), user="root", password="guessed")
    with wrong, pytest.raises(PermissionDenied, match="authentication failed"):
        wrong.get("open/door")


def test_client_logs_in_again_after_a_member_restart(guarded: Cluster) -> None:
    root = Client(endpoints(guarded), user="root", password="root's", timeout=30)
    with root, root.watch("kept") as watch:
        root.put("kept", "1")
        assert next(watch).kv.value == b"1"
        member = guarded.members[0]
        member.kill()
        member.start()
        root.get("kept")
        root.put("kept", "2")
        assert next(watch).kv.value == b"2"


def test_mutual_tls_requires_a_client_certificate_and_a_trusted_ca(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    server, mine = authority.pair("server"), authority.pair("client")
    member = make_member("n1", tmp_path / "n1", *free_ports(2))
    address = f"https://{member.endpoint}"
    member.arguments = [
        *("--listen-client-urls", address, "--advertise-client-urls", address),
        *("--initial-cluster", f"n1={member.peer_url}", "--client-cert-auth"),
        *("--cert-file", server.cert, "--key-file", server.key, "--trusted-ca-file", authority.file),
    ]
    member.start()
    try:
        with Client(address, tls=Tls(authority.file, mine.cert, mine.key), timeout=60) as client:
            assert client.put("secret", "x").revision
        with Client(address, tls=Tls(authority.file), timeout=1) as unknown, pytest.raises(Unavailable):
            unknown.get("secret")
        with Client(address, timeout=1) as trusts_others, pytest.raises(Unavailable):
            trusts_others.get("secret")
    finally:
        member.kill()


@pytest.mark.parametrize(
    ("addresses", "tls", "text"),
    [
        ("", None, "an endpoint is empty"),
        ([], None, "at least one endpoint is required"),
        ("ftp://here:1", None, "invalid endpoint"),
        ("http://a:1,https://b:1", None, "TLS and plaintext endpoints cannot be mixed"),
        ("http://a:1", Tls(), "TLS and plaintext endpoints cannot be mixed"),
        ("a:1", Tls(cert_file="a"), "must be set together"),
    ],
)
def test_invalid_endpoints_or_tls_settings_are_rejected_by_the_constructor(
    addresses: str, tls: Tls | None, text: str
) -> None:
    with pytest.raises(ValueError, match=text):
        Client(addresses, tls=tls)
