"""The TLS flags determine which certificates a member accepts."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest
from raftkv_node.config.errors import ConfigError
from raftkv_node.config.loading import parse_arguments
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.transport.tls_settings import TlsSettings, peer_settings

PAIR, CA = "--peer-cert-file={pem} --peer-key-file={pem}", "--peer-trusted-ca-file={pem}"
CHECK_ADDRESS = "--peer-skip-client-san-verification=false"
OPERATED = "--operated --number=1 --admin-token-file={pem}"


def parse(directory: Path, flags: str) -> NodeConfig:
    (pem := directory / "pem").touch()
    return parse_arguments([f"--data-dir={directory}", *(flag.format(pem=pem) for flag in flags.split())], {})


@pytest.mark.parametrize(
    ("flags", "enabled"),
    [
        (PAIR, set()),
        (f"{PAIR} --peer-auto-tls", set()),
        (f"{PAIR} {CHECK_ADDRESS}", set()),
        ("--peer-auto-tls", {"trust_any_server"}),
        (f"--peer-auto-tls {CA}", {"require_client_cert", "check_source_address"}),
        (CA, {"require_client_cert", "check_source_address"}),
        (f"{PAIR} {CA} --peer-skip-client-san-verification", {"require_client_cert"}),
        (f"{PAIR} {CA} {OPERATED}", {"require_client_cert"}),
        (f"{PAIR} {CA} {OPERATED} {CHECK_ADDRESS}", {"require_client_cert", "check_source_address"}),
    ],
)
def test_a_peer_is_verified_unless_certificates_are_generated_without_a_ca(tmp_path: Path, flags, enabled) -> None:
    assert peer_settings(parse(tmp_path, "")) is None
    settings = peer_settings(parse(tmp_path, flags))
    switches = ("trust_any_server", "require_client_cert", "check_source_address")
    assert {name for name in switches if getattr(settings, name)} == enabled


def test_a_link_with_only_a_ca_does_not_satisfy_any_further_restriction() -> None:
    settings = TlsSettings(ca_file=Path("ca"))
    assert settings.has_only_ca
    for restriction in (
        {"crl_file": Path("crl")},
        {"allowed_common_names": ("member",)},
        {"allowed_hostnames": ("member",)},
        {"min_version": "TLS1.3"},
        {"max_version": "TLS1.2"},
    ):
        assert not replace(settings, **restriction).has_only_ca, restriction


@pytest.mark.parametrize(("kind", "other"), [("cn", "hostname"), ("hostname", "cn")])
def test_allowed_certificate_names_require_a_ca_and_must_be_of_one_kind(tmp_path: Path, kind: str, other: str) -> None:
    flags = f"{PAIR} --peer-cert-allowed-{kind}=member"
    parse(tmp_path, f"{flags} {CA}")
    with pytest.raises(ConfigError, match="requires --peer-trusted-ca-file"):
        parse(tmp_path, flags)
    with pytest.raises(ConfigError, match="mutually exclusive"):
        parse(tmp_path, f"{flags} {CA} --peer-cert-allowed-{other}=member")
