"""Enabling and disabling TLS in a running standalone cluster, one member at a time."""

from __future__ import annotations

from pathlib import Path

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.engine.certificates import CertificateAuthority, Pair
from tests.support.polling import wait_until
from tests.support.server.processes import NodeProcess, cluster

pytestmark = pytest.mark.slow
STEPS = (("both", "both"), ("required", "both"), ("both", "both"), ("url", "url"))
"""The peer and client TLS modes of each step."""


def _flags(authority: CertificateAuthority, pair: Pair, peers: str, clients: str) -> list[str]:
    if peers == "url":
        return []
    files = ["--cert-file", pair.cert, "--key-file", pair.key]
    files += ["--peer-cert-file", pair.cert, "--peer-key-file", pair.key, "--peer-trusted-ca-file", authority.file]
    return [*files, "--peer-client-cert-auth", "--peer-tls", peers, "--client-tls", clients]


def _put(member: NodeProcess, key: bytes) -> None:
    with grpc.insecure_channel(member.endpoint) as channel:
        rpc_pb2_grpc.KVStub(channel).Put(rpc_pb2.PutRequest(key=key, value=b"x"), timeout=20)


def test_tls_can_be_enabled_and_disabled_with_rolling_restarts(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    pair = authority.pair("member")
    with cluster(tmp_path, 3, "disk") as found:
        before = [list(member.arguments) for member in found.members]
        for peers, clients in STEPS:
            for member, arguments in zip(found.members, before, strict=True):
                member.stop()
                member.arguments = [*arguments, *_flags(authority, pair, peers, clients)]
                member.start()
                wait_until(f"{member.name} in the cluster with {peers}", member.healthy)
                for other in found.members:
                    _put(other, f"{peers}/{member.name}/{other.name}".encode())
            if clients == "both":
                known = grpc.ssl_channel_credentials(Path(authority.file).read_bytes())
                with grpc.secure_channel(f"localhost:{found.members[0].client_port}", known) as channel:
                    answer = rpc_pb2_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"x"), timeout=20)
                    assert answer.header.revision > 1
        request = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", count_only=True, serializable=True)
        for member in found.members:
            with grpc.insecure_channel(member.endpoint) as channel:
                stub = rpc_pb2_grpc.KVStub(channel)
                wait_until("all writes", lambda stub=stub: stub.Range(request, timeout=20).count == 3 * 9)  # type: ignore[misc]
