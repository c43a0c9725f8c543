"""Reloading of certificate files, for each common way of replacing them."""

from __future__ import annotations

import io
from collections.abc import Callable
from pathlib import Path
from unittest.mock import MagicMock, Mock, patch

import pytest
from raftkv_node.config.loading import parse_arguments
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.transport.certificates import GRACE_SECONDS, Certificates, PortCertificates
from raftkv_node.server.transport.failures import MAX_LINES_PER_MINUTE, MINUTE_SECONDS, FailureLog
from raftkv_node.server.transport.tls_settings import TlsSettings

from tests.support.engine.certificates import CertificateAuthority, Pair


class Port:
    """The certificates of one port, checked for changes as in a running member."""

    def __init__(self, folder: Path, authority: str) -> None:
        self.log = io.StringIO()
        self.now = 0.0
        self.kept = PortCertificates(
            "client", TlsSettings(folder / "tls.crt", folder / "tls.key", Path(authority), True)
        )

    def check(self, seconds: float = 2.0) -> None:
        self.now += seconds
        self.kept.check(self.now, Logger(stream=self.log))

    @property
    def until(self) -> int:
        assert self.kept.tls is not None and self.kept.tls.validity is not None
        return self.kept.tls.validity[1]


@pytest.fixture
def authority(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


@pytest.fixture
def folder(tmp_path: Path, authority: CertificateAuthority) -> Path:
    """A certificate directory with the layout of a Kubernetes Secret volume."""
    volume = tmp_path / "volume"
    volume.mkdir()
    for name in ("tls.crt", "tls.key"):
        (volume / name).symlink_to(f"..data/{name}")
    update_secret(volume, authority.pair("one"))
    return volume


@pytest.fixture
def port(folder: Path, authority: CertificateAuthority) -> Port:
    return Port(folder, authority.file)


def update_secret(volume: Path, pair: Pair) -> None:
    """Replaces both files atomically by pointing the `..data` link to a new directory."""
    fresh = volume / f"..{len(list(volume.iterdir()))}"
    fresh.mkdir()
    (fresh / "tls.crt").write_bytes(Path(pair.cert).read_bytes())
    (fresh / "tls.key").write_bytes(Path(pair.key).read_bytes())
    (volume / "..data_tmp").symlink_to(fresh.name)
    (volume / "..data_tmp").rename(volume / "..data")


def test_certificates_are_reloaded_when_kubernetes_updates_the_secret(
    port: Port, folder: Path, authority: CertificateAuthority
) -> None:
    before = port.until
    port.check()
    assert port.log.getvalue() == ""
    update_secret(folder, authority.pair("two", (-1, 30)))
    port.check()
    assert port.until > before
    assert "renewed certificates are in use port=client certificate_until=" in port.log.getvalue()
    port.check()
    port.check()
    assert port.log.getvalue().count("\n") == 1


def test_the_old_certificate_is_used_until_the_new_certificate_and_key_match(
    port: Port, folder: Path, authority: CertificateAuthority
) -> None:
    before, pair = port.until, authority.pair("two", (-1, 30))
    (folder / "tls.crt").write_bytes(Path(pair.cert).read_bytes())
    port.check()
    port.check()
    assert port.until == before
    assert port.log.getvalue() == "", "a replacement in progress is not logged"
    (folder / "tls.key").write_bytes(Path(pair.key).read_bytes())
    port.check()
    assert port.until > before


@pytest.mark.parametrize(
    ("spoil", "reason"),
    [
        (lambda folder, other: (folder / "tls.key").write_bytes(Path(other.key).read_bytes()), "cannot be used"),
        (lambda folder, _: (folder / "tls.crt").write_bytes(b""), "holds no PEM certificate"),
        (lambda folder, _: (folder / "tls.crt").write_bytes((folder / "tls.crt").read_bytes()[:300]), "cannot read"),
        (lambda folder, _: (folder / "..data").unlink(), "cannot read"),
    ],
    ids=["key of another", "empty", "half", "gone"],
)
def test_invalid_certificate_files_are_logged_once_and_loaded_when_fixed(
    port: Port, folder: Path, authority: CertificateAuthority, spoil: Callable[[Path, Pair], object], reason: str
) -> None:
    before = port.until
    spoil(folder, authority.pair("other"))
    for _ in range(20):
        port.check(GRACE_SECONDS / 5)
    assert port.until == before
    (line,) = port.log.getvalue().splitlines()
    assert "cannot use the renewed certificates, keeping the old ones" in line and reason in line
    update_secret(folder, authority.pair("two", (-1, 30)))
    port.check()
    assert port.until > before


def test_a_reload_is_retried_after_any_number_of_internal_errors(
    port: Port, folder: Path, authority: CertificateAuthority
) -> None:
    before = port.until
    update_secret(folder, authority.pair("two", (-1, 30)))
    with patch.object(TlsSettings, "load", side_effect=MemoryError):
        for _ in range(3):
            with pytest.raises(MemoryError):
                port.check()
    port.check()
    assert port.until > before


def test_an_internal_error_in_the_reload_of_one_port_does_not_skip_the_other_ports(tmp_path: Path) -> None:
    certificates = Certificates(parse_arguments([f"--data-dir={tmp_path}"], {}))
    certificates.client, certificates.peer = MagicMock(check=Mock(side_effect=MemoryError)), MagicMock()
    with pytest.raises(MemoryError):
        certificates.check(0.0, Mock(), Metrics())
    certificates.peer.check.assert_called_once()


@pytest.mark.parametrize("days", [(-9, -1), (1, 9)], ids=["expired", "not valid yet"])
def test_an_expired_or_not_yet_valid_certificate_does_not_replace_a_valid_one(
    port: Port, folder: Path, authority: CertificateAuthority, days: tuple[int, int]
) -> None:
    before = port.until
    update_secret(folder, authority.pair("two", days))
    for _ in range(3):
        port.check(GRACE_SECONDS)
    assert port.until == before
    assert f"the certificate in {folder / 'tls.crt'} is only valid from" in port.log.getvalue()


def test_an_expired_certificate_is_logged_once_and_can_be_renewed(
    folder: Path, authority: CertificateAuthority
) -> None:
    update_secret(folder, authority.pair("one", (-9, -2)))
    port = Port(folder, authority.file)
    port.check()
    port.check()
    assert port.log.getvalue().count("the certificate has expired: renew its file") == 1
    update_secret(folder, authority.pair("two"))
    port.check()
    assert "renewed certificates are in use" in port.log.getvalue()


def test_a_changed_ca_bundle_is_reloaded(port: Port, authority: CertificateAuthority, tmp_path: Path) -> None:
    (tmp_path / "new").mkdir()
    successor = CertificateAuthority(tmp_path / "new")
    with Path(authority.file).open("ab") as bundle:
        bundle.write(Path(successor.file).read_bytes())
    port.check()
    assert "renewed certificates are in use" in port.log.getvalue()


def test_an_invalid_ca_file_is_tolerated_if_the_member_has_no_certificate(
    tmp_path: Path, authority: CertificateAuthority
) -> None:
    """A member without a certificate needs the CA only to verify peers that use TLS."""
    file = tmp_path / "authorities"
    file.write_text("to be written")
    kept = PortCertificates("peer", TlsSettings(ca_file=file))
    assert kept.tls is None and not list(kept.expirations())
    file.write_bytes(Path(authority.file).read_bytes())
    kept.check(0.0, Logger(stream=io.StringIO()))
    assert kept.tls is not None
    assert [kind for kind, _ in kept.expirations()] == ["authority"]


class FailingEngine:
    """An engine whose clients all fail."""

    def __init__(self) -> None:
        self.failures: list[tuple[str, str, str, int]] = []
        self.others = 0

    def connection_failures(self) -> tuple[list[tuple[str, str, str, int]], int]:
        return self.failures, self.others


def test_logging_of_failed_handshakes_is_rate_limited() -> None:
    engine, log = FailingEngine(), io.StringIO()
    lines = FailureLog(engine, Logger(stream=log))
    engine.failures = [("peer", "10.0.0.1:99", "EOF", 3)]
    lines.check(1.0)
    assert "rejected connection on peer endpoint remote-addr=10.0.0.1:99 error=EOF times=3" in log.getvalue()
    engine.failures = [("client", f"10.0.{n}.1:{n}", "remote error: tls: bad certificate", 7) for n in range(64)]
    engine.others = 1000
    for second in range(2, int(MINUTE_SECONDS), 2):
        lines.check(float(second))
    assert log.getvalue().count("client endpoint") == MAX_LINES_PER_MINUTE
    engine.failures, engine.others = [], 0
    lines.check(MINUTE_SECONDS + 1)
    assert (
        "more connections and requests failed in the last minute than were logged times="
        in log.getvalue().splitlines()[-1]
    )


def test_log_rate_limit_for_client_connection_failures_does_not_hide_peer_connection_failures() -> None:
    engine, log = FailingEngine(), io.StringIO()
    engine.failures = [(side, f"10.0.{n}.1:1", "EOF", 1) for side in ("client", "request") for n in range(64)]
    engine.failures += [("peer", "10.1.0.1:1", "EOF", 1), ("link", "10.1.0.1:1", "EOF", 1)]
    FailureLog(engine, Logger(stream=log)).check(1.0)
    assert log.getvalue().count("10.1.0.1") == 2
