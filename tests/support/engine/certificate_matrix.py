"""Client certificates of many key types, signature algorithms and extensions, with the verdict of etcd 3.5.30."""

from __future__ import annotations

import datetime
import ipaddress
import ssl
from dataclasses import dataclass
from functools import cache
from itertools import count
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage
from cryptography.x509.oid import NameOID

from tests.support.engine.certificates import Pair

_CURVES = {"P-224": ec.SECP224R1, "P-256": ec.SECP256R1, "P-384": ec.SECP384R1, "P-521": ec.SECP521R1}
_CURVES |= {"secp256k1": ec.SECP256K1}
_VERSION_3 = bytes.fromhex("a003020102")
_SHA256_WITH_RSA = bytes.fromhex("300d06092a864886f70d01010b0500")
_SHA1_WITH_RSA = bytes.fromhex("300d06092a864886f70d0101050500")
_NETSCAPE_SERVER = x509.UnrecognizedExtension(x509.ObjectIdentifier("2.16.840.1.113730.1.1"), b"\x03\x02\x06\x40")
_UNKNOWN = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.3.6.1.4.1.32473.1"), b"\x05\x00")
_IS_CA = x509.BasicConstraints(True, None)
LOCALHOST = x509.SubjectAlternativeName([x509.DNSName("localhost"), x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
_numbers = count(1)


@cache
def _shared_rsa_key(bits, is_issuer):
    return rsa.generate_private_key(65537, bits)


def new_key(kind, *, is_issuer=False):
    if kind.startswith("RSA-"):
        return _shared_rsa_key(int(kind[4:]), is_issuer)
    if kind in _CURVES:
        return ec.generate_private_key(_CURVES[kind]())
    return {"Ed25519": ed25519.Ed25519PrivateKey, "Ed448": ed448.Ed448PrivateKey}[kind].generate()


def _key_usage(*, sign=False, encipher=False, certify=False):
    return x509.KeyUsage(sign, False, encipher, False, False, certify, False, False, False)


def _element(tag, content):
    size = len(content).to_bytes((len(content).bit_length() + 7) // 8)
    return bytes([tag]) + (size if len(content) < 128 else bytes([0x80 + len(size)]) + size) + content


def _legacy(certificate, key, *, v1, sha1):
    """Signs a certificate again in a form that `cryptography` does not generate. The issuer's key must be RSA."""
    signed = certificate.tbs_certificate_bytes
    fields = signed[2 + (signed[1] & 0x7F) :]
    algorithm, digest = (_SHA1_WITH_RSA, hashes.SHA1()) if sha1 else (_SHA256_WITH_RSA, hashes.SHA256())
    signed = _element(0x30, fields.removeprefix(_VERSION_3 if v1 else b"").replace(_SHA256_WITH_RSA, algorithm))
    signature = _element(0x03, b"\0" + key.sign(signed, padding.PKCS1v15(), digest))
    return x509.load_der_x509_certificate(_element(0x30, signed + algorithm + signature))


class Issued:
    """A certificate and its key. Without an issuer it is self-signed."""

    def __init__(
        self, issuer=None, *extensions, key="P-256", name=None, days=(-1, 1), digest=None, critical=False, **form
    ):
        self.issuer = issuer or self
        self.key = new_key(key, is_issuer=issuer is None) if isinstance(key, str) else key
        self.name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name or f"subject {next(_numbers)}")])
        since, until = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=day) for day in days)
        serial = x509.random_serial_number()
        builder = x509.CertificateBuilder(self.issuer.name, self.name, self.key.public_key(), serial)
        builder = builder.not_valid_before(since).not_valid_after(until)
        for extension in extensions:
            builder = builder.add_extension(extension, critical)
        signer = self.issuer.key
        digest = None if isinstance(signer, ed25519.Ed25519PrivateKey) else digest or hashes.SHA256()
        pss = padding.PSS(padding.MGF1(digest), digest.digest_size) if form.get("pss") else None
        self.certificate = builder.sign(signer, digest, rsa_padding=pss)
        if form.get("v1") or form.get("sha1"):
            self.certificate = _legacy(self.certificate, signer, v1=form.get("v1"), sha1=form.get("sha1"))

    @property
    def pem(self):
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def chain(self):
        """This certificate, then its issuers up to the root."""
        return [self] if self.issuer is self else [self, *self.issuer.chain]

    def write(self, path: Path, sent=None) -> Pair:
        """Writes the key, and the certificate with its intermediates."""
        cert, key = path.with_suffix(".crt"), path.with_suffix(".key")
        cert.write_bytes(b"".join(one.pem for one in sent or self.chain[:-1] or [self]))
        form = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        key.write_bytes(self.key.private_bytes(*form))
        return Pair(str(cert), str(key))


@dataclass
class Case:
    client: Issued
    refusal: str = ""
    """A pattern for the logged cause; empty if the certificate is accepted."""
    differs_from_etcd: bool = False
    trusted: list[Issued] | None = None
    """The entries of the CA file; defaults to the client's root."""
    sent: list[Issued] | None = None
    """The certificates that the client presents; defaults to its chain without the root."""

    @property
    def etcd_accepts(self):
        return bool(self.refusal) == self.differs_from_etcd


def _keys_and_signatures(root, rsa_root):
    for kind in ("RSA-2048", "RSA-3072", "P-256", "P-384", "P-521", "Ed25519"):
        yield f"{kind} key", Case(Issued(root, key=kind))
        yield f"{kind} CA", Case(Issued(Issued(None, _IS_CA, key=kind)))
    yield "RSA-1024 key", Case(Issued(root, key="RSA-1024"), "key too weak", differs_from_etcd=True)
    yield "RSA-1024 CA", Case(Issued(Issued(None, _IS_CA, key="RSA-1024")), "key too weak", differs_from_etcd=True)
    yield "P-224 CA", Case(Issued(Issued(None, _IS_CA, key="P-224")))
    for kind in ("secp256k1", "Ed448"):
        yield f"{kind} key", Case(Issued(root, key=kind), "didn't provide a certificate|wrong curve")
    for digest in (hashes.SHA384(), hashes.SHA512()):
        yield f"ECDSA with {digest.name}", Case(Issued(root, digest=digest))
        yield f"RSA with {digest.name}", Case(Issued(rsa_root, digest=digest))
    yield "RSA-PSS", Case(Issued(rsa_root, pss=True))
    yield "SHA-1", Case(Issued(rsa_root, sha1=True), "digest algorithm too weak")
    yield "root self-signed with SHA-1", Case(Issued(Issued(None, _IS_CA, key="RSA-2048", sha1=True)))
    yield "version 1", Case(Issued(rsa_root, v1=True))
    yield "version 1 root", Case(Issued(Issued(key="RSA-2048", v1=True)))
    yield "version 1 intermediate", Case(Issued(Issued(rsa_root, v1=True)), "invalid CA")


def _extensions(root):
    for name, usage in (("clientAuth", Usage.CLIENT_AUTH), ("any usage", Usage.ANY_EXTENDED_KEY_USAGE)):
        yield name, Case(Issued(root, x509.ExtendedKeyUsage([usage])))
    for_servers, for_clients = (x509.ExtendedKeyUsage([one]) for one in (Usage.SERVER_AUTH, Usage.CLIENT_AUTH))
    yield "serverAuth only", Case(Issued(root, for_servers), "incompatible key usage")
    yield "CA for servers only", Case(Issued(Issued(root, _IS_CA, for_servers), for_clients), "incompatible key usage")
    yield "keyEncipherment only", Case(Issued(root, _key_usage(encipher=True), key="RSA-2048", critical=True))
    yield "Netscape server type", Case(Issued(root, _NETSCAPE_SERVER))
    yield "unknown extension", Case(Issued(root, _UNKNOWN))
    yield "unknown critical extension", Case(Issued(root, _UNKNOWN, critical=True), "unhandled critical extension")
    yield "leaf that is a CA", Case(Issued(root, _IS_CA))
    inside = Issued(root, _IS_CA, x509.NameConstraints([x509.DNSName("example.org")], None), critical=True)
    for host, refusal in (("a.example.org", ""), ("a.example.com", "subtree violation")):
        names = x509.SubjectAlternativeName([x509.DNSName(host)])
        yield f"name constraint and {host}", Case(Issued(inside, names), refusal)
    yield "name constraint and a CN outside it", Case(Issued(inside, name="a.example.com"))


def _chains(root):
    unknown, expired = "unknown authority", "has expired"
    yield "self-signed CA as the client", Case(Issued(None, _IS_CA, _key_usage(certify=True), critical=True))
    yield "self-signed leaf in the CA file", Case(Issued(None, x509.BasicConstraints(False, None)))
    yield "self-signed, not trusted", Case(Issued(None, _IS_CA), unknown, trusted=[])
    pinned = Issued(Issued(None, _IS_CA))
    yield "issued leaf in the CA file", Case(pinned, trusted=[pinned])
    yield "sibling of a leaf in the CA file", Case(Issued(pinned.issuer), unknown, trusted=[])
    client = Issued(Issued(root, _IS_CA))
    yield "intermediate", Case(client)
    yield "root sent along", Case(client, sent=client.chain)
    yield "intermediate not sent", Case(client, unknown, sent=[client])
    client = Issued(Issued(Issued(None, _IS_CA), _IS_CA))
    yield "only the intermediate trusted", Case(client, trusted=[client.issuer])
    old, new, forged = (Issued(None, _IS_CA, name="rotated") for _ in range(3))
    yield "first of two CAs of one name", Case(Issued(old))
    yield "second of two CAs of one name", Case(Issued(new))
    client = Issued(forged)
    yield "untrusted CA of a trusted name", Case(client, unknown, trusted=[], sent=client.chain)
    yield "issued by a leaf", Case(Issued(Issued(root, x509.BasicConstraints(False, None))), "invalid CA")
    yield "issued by a leaf without constraints", Case(Issued(Issued(root, LOCALHOST)), "invalid CA")
    yield "root that is no CA", Case(Issued(Issued(None, x509.BasicConstraints(False, None))), "invalid CA")
    yield "root without keyCertSign", Case(Issued(Issued(None, _IS_CA, _key_usage(sign=True))), "invalid CA")
    yield "path too long", Case(Issued(Issued(Issued(None, x509.BasicConstraints(True, 0)), _IS_CA)), "path length")
    yield "expired", Case(Issued(root, days=(-9, -1)), expired)
    yield "expired with a Netscape type", Case(Issued(root, _NETSCAPE_SERVER, days=(-9, -1)), expired)
    yield "not yet valid", Case(Issued(root, days=(1, 9)), expired)
    yield "expired intermediate", Case(Issued(Issued(root, _IS_CA, days=(-9, -1))), expired)
    yield "expired root", Case(Issued(Issued(None, _IS_CA, days=(-9, -1))), expired)


def _cross_signed(root):
    """A client whose issuer has several certificates, of which at most one leads to the trusted root."""
    issuer = Issued(None, _IS_CA, name="cross-signed")
    same = {"key": issuer.key, "name": "cross-signed"}
    by_root, by_other = Issued(root, _IS_CA, **same), Issued(Issued(None, _IS_CA), _IS_CA, **same)
    client, expired = Issued(issuer, LOCALHOST), Issued(root, _IS_CA, days=(-9, -1), **same)
    namesake = Issued(root, _IS_CA, name="cross-signed")
    for name, intermediates, refusal in [
        ("trusted path first", [by_root, by_other], ""),
        ("trusted path last", [by_other, by_root], ""),
        ("self-signed issuer first", [issuer, by_root], ""),
        ("expired path first", [expired, by_root], ""),
        ("no valid path", [by_other, issuer, expired], "unknown authority|has expired"),
        ("trusted issuer with another key", [by_other, namesake], "unknown authority"),
    ]:
        yield f"cross-signed, {name}", Case(client, refusal, trusted=[root], sent=[client, *intermediates])


class Matrix:
    """All cases, with one CA file and a server certificate in a directory."""

    def __init__(self, directory: Path) -> None:
        root, rsa_root = Issued(None, _IS_CA), Issued(None, _IS_CA, key="RSA-2048")
        self.cases = dict(
            [*_keys_and_signatures(root, rsa_root), *_extensions(root), *_chains(root), *_cross_signed(root)]
        )
        self.root = root
        self.server = Issued(root, LOCALHOST).write(directory / "server")
        trusted = [case.client.chain[-1:] if case.trusted is None else case.trusted for case in self.cases.values()]
        self.ca_file = str(directory / "trusted.pem")
        Path(self.ca_file).write_bytes(b"".join(dict.fromkeys(one.pem for some in trusted for one in some)))
        self._directory = directory

    def context(self, case: Case, version: ssl.TLSVersion) -> ssl.SSLContext:
        """A client that presents the case's certificate, however weak it is."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.set_ciphers("DEFAULT:@SECLEVEL=0")
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.minimum_version = context.maximum_version = version
        pair = case.client.write(self._directory / "client", case.sent)
        context.load_cert_chain(pair.cert, pair.key)
        return context
