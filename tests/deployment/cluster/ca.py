"""The CA of the real cluster.

Like the CAs of MicroK8s and of older EKS clusters, it has no keyUsage extension. kubectl accepts such a CA, but Python
3.13 rejects it by default. The operator runs on this cluster only if it verifies the API server as kubectl does.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat


def ensure_ca(pki: Path) -> None:
    """Creates ca.crt and ca.key in kubeadm's certificate directory, unless they exist."""
    if (pki / "ca.crt").exists():
        return
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "kubernetes")])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(days=3650))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    pki.mkdir(mode=0o700, parents=True, exist_ok=True)
    (pki / "ca.key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()))
    (pki / "ca.crt").write_bytes(certificate.public_bytes(Encoding.PEM))
