"""A fake cert-manager that turns Certificates into CA-signed Secrets, as cert-manager's documentation describes.

It supports CA Issuers (``spec.ca``) and holds their keys itself. While an attempt fails, the condition ``Issuing`` is
false and gives the reason. ``Ready`` only reports problems with the Secret. ``renew`` acts like ``cmctl renew``.
"""

from __future__ import annotations

import base64
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from tests.deployment.e2e.kube import Kubectl, ScenarioError, wait_until

GROUP = "cert-manager.io"
_DEFAULT_LIFETIME = timedelta(days=90)
"""The lifetime of a Certificate without ``duration``. It is renewed when a third of the lifetime remains."""
_ROUND_SECONDS = 0.5
_TRIED_SECONDS = 120.0
_KINDS = {"Certificate": "certificates", "Issuer": "issuers"}
_READY_CONDITION = ("True", "Ready", "Certificate is up to date and has not expired")
_USAGES = {"server auth": ExtendedKeyUsageOID.SERVER_AUTH, "client auth": ExtendedKeyUsageOID.CLIENT_AUTH}


def _definition(kind: str, plural: str) -> dict[str, Any]:
    anything = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    version = {
        "name": "v1",
        "served": True,
        "storage": True,
        "subresources": {"status": {}},
        "schema": {"openAPIV3Schema": anything},
    }
    names = {"kind": kind, "plural": plural, "singular": kind.lower()}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{GROUP}"},
        "spec": {"group": GROUP, "scope": "Namespaced", "names": names, "versions": [version]},
    }


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _certificate_builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder().subject_name(subject).issuer_name(issuer).public_key(key.public_key())
    builder = builder.serial_number(x509.random_serial_number())
    return builder.not_valid_before(now - timedelta(minutes=1)).not_valid_after(now + _DEFAULT_LIFETIME)


class _CA:
    """A CA that signs certificates."""

    def __init__(self, name: str) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = _name(name)
        usage = x509.KeyUsage(True, False, False, False, False, True, True, False, False)
        builder = _certificate_builder(self._name, self._name, self._key).add_extension(
            x509.BasicConstraints(True, None), True
        )
        self._own = builder.add_extension(usage, True).sign(self._key, hashes.SHA256())

    def issue(self, spec: dict[str, Any]) -> dict[str, str]:
        """The ``data`` of a Secret for a Certificate."""
        key = ec.generate_private_key(ec.SECP256R1())
        names: list[x509.GeneralName] = [x509.DNSName(one) for one in spec.get("dnsNames", ())]
        names += [x509.IPAddress(ip_address(one)) for one in spec.get("ipAddresses", ())]
        usages = x509.ExtendedKeyUsage([_USAGES[one] for one in spec["usages"] if one in _USAGES])
        builder = _certificate_builder(_name(spec["commonName"]), self._name, key).add_extension(usages, False)
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), False)
        signed = builder.sign(self._key, hashes.SHA256())
        form = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        files = {
            "ca.crt": self._own.public_bytes(serialization.Encoding.PEM),
            "tls.crt": signed.public_bytes(serialization.Encoding.PEM),
            "tls.key": key.private_bytes(*form),
        }
        return {name: base64.b64encode(text).decode() for name, text in files.items()}


class CertManager:
    """The controller of one namespace."""

    def __init__(self, kubectl: Kubectl) -> None:
        self._kubectl = kubectl
        self._authorities: dict[str, _CA] = {}
        self._issued: dict[str, dict[str, Any]] = {}
        """The spec of each Certificate when it was last issued."""
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.issuer_error = ""
        """The error with which the issuers reject requests. If empty, they sign certificates."""

    def start(self) -> None:
        self._thread.start()

    def end(self) -> None:
        self._ended.set()
        self._thread.join()

    def renew(self, certificate: str) -> None:
        """Requests a renewal like ``cmctl renew``, and waits until it has been attempted."""
        asked = _condition("Issuing", "True", "ManuallyTriggered", "Certificate re-issuance manually triggered")
        self._set_conditions(certificate, [], _condition("Ready", *_READY_CONDITION), asked)
        wait_until(f"an end of issuing {certificate}", lambda: not self._is_due(certificate), _TRIED_SECONDS)

    def _is_due(self, certificate: str) -> bool:
        said = self._kubectl.get(f"certificates.{GROUP}", certificate)["status"]["conditions"]
        return any(one["type"] == "Issuing" and one["status"] == "True" for one in said)

    def _run(self) -> None:
        while not self._ended.wait(_ROUND_SECONDS):
            try:
                for one in self._kubectl.get(f"certificates.{GROUP}")["items"]:
                    self._reconcile(one)
            except ScenarioError:
                continue  # the API server is unavailable, or an update conflicted

    def _reconcile(self, certificate: dict[str, Any]) -> None:
        name, spec = certificate["metadata"]["name"], certificate["spec"]
        there = bool(self._kubectl.run("get", "secret", spec["secretName"], "--ignore-not-found", "-o", "name"))
        said = certificate.get("status", {}).get("conditions", [])
        due = any(one["type"] == "Issuing" and one["status"] == "True" for one in said)
        if there and not due and self._issued.get(name) == spec:
            return
        issuer = spec["issuerRef"]["name"]
        lacks = ("False", "DoesNotExist", "Issuing certificate as Secret does not exist")
        ready = _condition("Ready", *(_READY_CONDITION if there else lacks))
        if not self._kubectl.run("get", f"issuers.{GROUP}", issuer, "--ignore-not-found", "-o", "name"):
            # This is not a failure. The request waits for its issuer, and only the request reports that.
            self._set_conditions(name, said, ready, _condition("Issuing", "True", *lacks[1:]))
            return
        if self.issuer_error:
            words = f"The certificate request has failed to complete and will be retried: {self.issuer_error}"
            self._set_conditions(name, said, ready, _condition("Issuing", "False", "Failed", words))
            return
        authority = self._authorities.setdefault(issuer, _CA(issuer))
        secret = {"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls", "data": authority.issue(spec)}
        notes = {f"{GROUP}/certificate-name": name, f"{GROUP}/issuer-name": issuer}
        self._kubectl.apply({**secret, "metadata": {"name": spec["secretName"], "annotations": notes}})
        self._issued[name] = spec
        self._set_conditions(name, said, _condition("Ready", *_READY_CONDITION))

    def _set_conditions(self, certificate: str, said: list[dict[str, str]], *conditions: dict[str, str]) -> None:
        if [{key: one[key] for key in conditions[0]} for one in said] == list(conditions):
            return
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        status = {"conditions": [{**one, "lastTransitionTime": now} for one in conditions]}
        words = ("--subresource=status", "--type=merge", "-p", json.dumps({"status": status}))
        self._kubectl.run("patch", f"certificates.{GROUP}", certificate, *words)


def _condition(kind: str, status: str, reason: str, message: str) -> dict[str, str]:
    return {"type": kind, "status": status, "reason": reason, "message": message}


def is_installed(kubectl: Kubectl) -> bool:
    """Whether the cluster already has cert-manager, or leftovers of an installation."""
    return bool(kubectl.run("get", "crd", f"certificates.{GROUP}", "--ignore-not-found", "-o", "name"))


@contextmanager
def cert_manager(kubectl: Kubectl) -> Iterator[CertManager]:
    """Installs the CRDs and runs the controller. Both are removed on exit."""
    kubectl.apply(*(_definition(kind, plural) for kind, plural in _KINDS.items()))
    names = [f"crd/{plural}.{GROUP}" for plural in _KINDS.values()]
    kubectl.run("wait", "--for=condition=Established", *names, "--timeout=60s")
    found = CertManager(kubectl)
    found.start()
    try:
        yield found
    finally:
        found.end()
        kubectl.run("delete", *names, "--timeout=120s")
