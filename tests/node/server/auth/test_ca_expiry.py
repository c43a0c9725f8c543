"""A member reports the first expiry among the CAs that its certificate needs."""

import base64
from datetime import timedelta
from pathlib import Path

import pytest
from raftkv_node.server.transport.certificates import PortCertificates
from raftkv_node.server.transport.tls_settings import TlsSettings

from tests.support.ca_chains import START, chains
from tests.support.cert_manager import issue


@pytest.mark.parametrize("case", chains())
def test_the_expiry_of_a_port_includes_only_the_cas_that_its_chain_needs(tmp_path: Path, case: str) -> None:
    issuer, bundle, limited_by = chains()[case]
    spec = {"commonName": "member", "secretName": "member", "privateKey": {"algorithm": "ECDSA"}}
    for name, content in issue(spec, START, issuer)["data"].items():
        (tmp_path / name).write_bytes(base64.b64decode(content))
    if bundle:
        (tmp_path / "ca.crt").write_bytes(b"".join(base64.b64decode(ca["data"]["tls.crt"]) for ca in bundle))
    port = PortCertificates("peer", TlsSettings(tmp_path / "tls.crt", tmp_path / "tls.key", tmp_path / "ca.crt"))
    assert dict(port.expirations())["authority"] == (START + timedelta(days=30 if limited_by else 900)).timestamp()
