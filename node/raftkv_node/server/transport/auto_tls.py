"""Self-signed certificates for ``--auto-tls`` and ``--peer-auto-tls``. They encrypt traffic but prove no identity."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from raftkv_node import _engine

MAX_VALIDITY_YEARS: Final = 1000
"""Longer periods are shortened, because X.509 dates end with the year 9999."""
CLOCK_SKEW: Final = timedelta(hours=1)


def ensure_certificate(directory: Path, hosts: Iterable[str], years: int) -> tuple[Path, Path]:
    """Returns the certificate and key files in ``directory``. Replaces missing, damaged or expired ones."""
    cert_file, key_file = directory / "cert.pem", directory / "key.pem"
    now = datetime.now(UTC)
    if _expiry(cert_file, key_file) > now.timestamp():
        return cert_file, key_file
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "RaftKV")])
    expires_at = now + timedelta(days=365 * min(years, MAX_VALIDITY_YEARS))
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
    builder = builder.not_valid_before(now - CLOCK_SKEW).not_valid_after(expires_at)
    usages = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
    builder = builder.add_extension(usages, critical=False)
    if names := [_alternative_name(host) for host in dict.fromkeys(hosts) if host]:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    pem = serialization.Encoding.PEM
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    _write_private(key_file, key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
    _write_private(cert_file, builder.sign(key, hashes.SHA256()).public_bytes(pem))
    return cert_file, key_file


def _expiry(cert_file: Path, key_file: Path) -> int:
    """Unix time at which the certificate expires; 0 if the files are unusable, for example after a crash."""
    try:
        validity = _engine.TlsConfig(str(cert_file), str(key_file)).validity
    except ValueError:
        return 0
    return validity[1] if validity is not None else 0


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host.encode("idna").decode())


def _write_private(path: Path, data: bytes) -> None:
    path.unlink(missing_ok=True)
    path.touch(mode=0o600, exist_ok=False)
    path.write_bytes(data)
