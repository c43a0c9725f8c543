"""A simulated cert-manager with ``SelfSigned`` and ``CA`` issuers, for the operator's model and for real clusters.

It has these behaviors of the real controllers:

- A Certificate lasts 90 days unless it has a ``duration``, even if it is a CA. It is renewed when a third remains.
- Each issuance generates a key, by default RSA 2048, unless ``rotationPolicy`` is ``Never``.
- A ``CA`` issuer signs with the current content of its Secret. It ignores the CA's expiry, so a certificate can outlive
  its CA, and an expired CA still signs.
- ``ca.crt`` holds the top of the chain, and is written only together with a new certificate. ``tls.crt`` omits a
  self-signed CA.
- Only a missing Secret, a changed spec, the certificate's own renewal time or ``cmctl renew`` causes an issuance. A
  renewed CA causes none.
- ``Ready`` describes only the Secret's own certificate. A failed attempt makes ``Issuing`` false, and is retried after
  one hour. The delay doubles up to 32 hours. A request that waits for its issuer has not failed.
"""

from __future__ import annotations

import base64
from datetime import datetime, timedelta
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

GROUP = "cert-manager.io"
FIRST_RETRY, LAST_RETRY = timedelta(hours=1), timedelta(hours=32)
_DEFAULT_DURATION = "2160h"
_PEM = serialization.Encoding.PEM
_USAGES = {"server auth": ExtendedKeyUsageOID.SERVER_AUTH, "client auth": ExtendedKeyUsageOID.CLIENT_AUTH}


class CertManager:
    """The controllers of one namespace.

    ``api`` has the methods ``read(plural, name)``, ``certificates()``, ``write_secret(secret)`` and
    ``write_status(name, status)``.
    """

    def __init__(self, api):
        self._api = api
        self._requested = {}
        """The spec with which each Certificate was last issued. The real one keeps it in a CertificateRequest."""
        self.issuer_error = ""
        """The error with which the issuers reject requests. If empty, they sign certificates."""

    def run(self, now):
        """Reconciles each Certificate once."""
        for certificate in self._api.certificates():
            status = self._reconcile(certificate, now)
            if status != certificate.get("status"):
                self._api.write_status(certificate["metadata"]["name"], status)

    def renew(self, name):
        """Requests an issuance, as ``cmctl renew`` does."""
        status = self._api.read("certificates", name)["status"]
        kept = [condition for condition in status["conditions"] if condition["type"] != "Issuing"]
        issuing = _condition("Issuing", "True", "ManuallyTriggered", "Certificate re-issuance manually triggered")
        self._api.write_status(name, {**status, "conditions": [*kept, issuing]})

    def _reconcile(self, certificate, now):
        name, spec, status = certificate["metadata"]["name"], certificate["spec"], certificate.get("status") or {}
        secret = self._api.read("secrets", spec["secretName"])
        ready = _readiness(secret, self._requested.get(name) == spec, now)
        issuing = next((item for item in status.get("conditions", ()) if item["type"] == "Issuing"), None)
        if issuing is None or issuing["status"] == "False":
            is_due = ready["status"] == "False" or now >= _renewal_time(spec, secret)
            if not is_due or _is_backing_off(status, now):
                return {**status, "conditions": [ready, *filter(None, [issuing])]}
            issuing = _condition("Issuing", "True", "Renewing", "Renewing certificate")
        issuer = self._api.read(f"{spec['issuerRef'].get('kind', 'Issuer').lower()}s", spec["issuerRef"]["name"])
        signs_with_ca = issuer is not None and "ca" in issuer["spec"]
        ca_secret = self._api.read("secrets", issuer["spec"]["ca"]["secretName"]) if signs_with_ca else None
        if issuer is None or (signs_with_ca and ca_secret is None):
            return {**status, "conditions": [ready, issuing]}
        if self.issuer_error:
            message = f"The certificate request has failed to complete and will be retried: {self.issuer_error}"
            return {
                "conditions": [ready, _condition("Issuing", "False", "Failed", message)],
                "lastFailureTime": now.isoformat(),
                "failedIssuanceAttempts": status.get("failedIssuanceAttempts", 0) + 1,
            }
        secret = issue(spec, now, ca_secret, secret)
        self._api.write_secret(secret)
        self._requested[name] = spec
        return {"conditions": [_readiness(secret, True, now)]}


def issue(spec, now, ca_secret=None, previous=None):
    """Returns the Secret for a Certificate's spec. Without ``ca_secret``, the certificate is self-signed."""
    settings = spec.get("privateKey", {})
    key = _key(previous) if previous and settings.get("rotationPolicy") == "Never" else _generate(settings)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, spec["commonName"])])
    cas = list(dict.fromkeys([*_chain(ca_secret), *_chain(ca_secret, "ca.crt")])) if ca_secret else []
    signer, is_ca = _key(ca_secret) if ca_secret else key, spec.get("isCA", False)
    builder = x509.CertificateBuilder(cas[0].subject if cas else subject, subject, key.public_key())
    builder = builder.serial_number(x509.random_serial_number()).not_valid_before(now)
    builder = builder.not_valid_after(now + _hours(spec.get("duration", _DEFAULT_DURATION)))
    builder = builder.add_extension(x509.BasicConstraints(is_ca, None), True)
    builder = builder.add_extension(x509.KeyUsage(True, False, True, False, False, is_ca, False, False, False), True)
    if is_ca:
        builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
    if cas:
        builder = builder.add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), False)
    if usages := [_USAGES[usage] for usage in spec.get("usages", ()) if usage in _USAGES]:
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), False)
    addresses = (x509.IPAddress(ip_address(address)) for address in spec.get("ipAddresses", ()))
    if names := [*map(x509.DNSName, spec.get("dnsNames", ())), *addresses]:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), False)
    signed = builder.sign(signer, hashes.SHA256())
    files = {
        "tls.crt": b"".join(item.public_bytes(_PEM) for item in (signed, *(c for c in cas if c.issuer != c.subject))),
        "tls.key": key.private_bytes(
            _PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        ),
        "ca.crt": [signed, *cas][-1].public_bytes(_PEM),
    }
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": spec["secretName"]},
        "type": "kubernetes.io/tls",
        "data": {name: base64.b64encode(content).decode() for name, content in files.items()},
    }


def _readiness(secret, matches_spec, now):
    if secret is None:
        return _condition("Ready", "False", "DoesNotExist", "Issuing certificate as Secret does not exist")
    if not matches_spec:
        return _condition("Ready", "False", "RequestChanged", "The CertificateRequest is not up to date")
    if now > (until := _chain(secret)[0].not_valid_after_utc):
        return _condition("Ready", "False", "Expired", f"Certificate expired on {until:%a, %d %b %Y %H:%M:%S UTC}")
    return _condition("Ready", "True", "Ready", "Certificate is up to date and has not expired")


def _renewal_time(spec, secret):
    leaf = _chain(secret)[0]
    lifetime = leaf.not_valid_after_utc - leaf.not_valid_before_utc
    before = _hours(spec.get("renewBefore", "0h"))
    return leaf.not_valid_after_utc - (before if timedelta(0) < before < lifetime else lifetime / 3)


def _is_backing_off(status, now):
    if "lastFailureTime" not in status:
        return False
    delay = min(FIRST_RETRY * 2 ** min(status["failedIssuanceAttempts"] - 1, 10), LAST_RETRY)
    return now < datetime.fromisoformat(status["lastFailureTime"]) + delay


def _hours(duration):
    return timedelta(hours=int(duration.removesuffix("h")))


def _generate(settings):
    if settings.get("algorithm", "RSA") == "RSA":
        return rsa.generate_private_key(65537, settings.get("size", 2048))
    return ec.generate_private_key(ec.SECP384R1() if settings.get("size") == 384 else ec.SECP256R1())


def _key(secret):
    content = base64.b64decode(secret["data"]["tls.key"])
    return serialization.load_pem_private_key(content, None, unsafe_skip_rsa_key_validation=True)


def _chain(secret, file="tls.crt"):
    content = base64.b64decode(secret["data"].get(file, ""))
    return x509.load_pem_x509_certificates(content) if content else []


def _condition(kind, status, reason, message):
    return {"type": kind, "status": status, "reason": reason, "message": message}
