"""Throwaway certificates for tests: a CA, and server and client certificates for localhost."""

from __future__ import annotations

import datetime
import ipaddress
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID


@dataclass
class Pair:
    cert: str
    key: str

    def pem(self) -> tuple[bytes, bytes]:
        return Path(self.key).read_bytes(), Path(self.cert).read_bytes()


class CertificateAuthority:
    def __init__(self, folder: Path, name: str = "ca") -> None:
        self._folder = folder
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        usage = x509.KeyUsage(False, False, False, False, False, True, True, False, False)
        builder = self._builder(self._name, self._key).add_extension(x509.BasicConstraints(True, None), True)
        self._cert = builder.add_extension(usage, True).sign(self._key, hashes.SHA256())
        self.file = str(folder / f"{name}.crt")
        Path(self.file).write_bytes(self._cert.public_bytes(serialization.Encoding.PEM))

    def revoke(self, *pairs: Pair, encoding: serialization.Encoding = serialization.Encoding.PEM) -> str:
        """Writes this CA's revocation list with exactly these certificates, and returns its path."""
        now = datetime.datetime.now(datetime.UTC)
        builder = x509.CertificateRevocationListBuilder(self._name, now, now + datetime.timedelta(days=1))
        for pair in pairs:
            serial = x509.load_pem_x509_certificate(Path(pair.cert).read_bytes()).serial_number
            builder = builder.add_revoked_certificate(x509.RevokedCertificateBuilder(serial, now).build())
        path = Path(self.file).with_suffix(".crl")
        path.write_bytes(builder.sign(self._key, hashes.SHA256()).public_bytes(encoding))
        return str(path)

    def _builder(
        self, subject: x509.Name, key: ec.EllipticCurvePrivateKey, days: tuple[int, int] = (-1, 1)
    ) -> x509.CertificateBuilder:
        now = datetime.datetime.now(datetime.UTC)
        builder = x509.CertificateBuilder().subject_name(subject).issuer_name(self._name)
        builder = builder.public_key(key.public_key()).serial_number(x509.random_serial_number())
        # Clients on Python 3.13 and later require both key identifiers.
        builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
        issuer_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        builder = builder.add_extension(issuer_id, False)
        since, until = (now + datetime.timedelta(days=day) for day in days)
        return builder.not_valid_before(since).not_valid_after(until)

    def pair(
        self,
        name: str,
        days: tuple[int, int] = (-1, 1),
        hosts: tuple[str, ...] = (),
        subject: str | None = None,
        *,
        serves: bool = True,
        names: list[x509.GeneralName] | None = None,
    ) -> Pair:
        """Issues a server and client certificate for `localhost`, 127.0.0.1 and `hosts`.

        `days` is the validity period, relative to now. Reusing a `name` renews the certificate: a new certificate and
        key overwrite the same files. `subject` sets a common name that is not a valid file name. If `serves` is False,
        the certificate is valid only for clients. `names` replaces all subject alternative names.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        common_name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, subject or name)])
        if names is None:
            names = [x509.DNSName(host) for host in ("localhost", *hosts)]
            names.append(x509.IPAddress(ipaddress.ip_address("127.0.0.1")))
        usage = x509.ExtendedKeyUsage([*[ExtendedKeyUsageOID.SERVER_AUTH] * serves, ExtendedKeyUsageOID.CLIENT_AUTH])
        builder = self._builder(common_name, key, days)
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), False)
        cert = builder.add_extension(usage, False).sign(self._key, hashes.SHA256())
        pair = Pair(str(self._folder / f"{name}.crt"), str(self._folder / f"{name}.key"))
        Path(pair.cert).write_bytes(cert.public_bytes(serialization.Encoding.PEM))
        form = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        Path(pair.key).write_bytes(key.private_bytes(*form))
        return pair
