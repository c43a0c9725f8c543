"""Types for ``spec.tls``, which sets the source of the client port's certificate and whether clients must use TLS.

``Tls`` is the desired state. ``Stage`` is the configuration that the pods must have at the current step. A running
cluster enables or disables TLS through an intermediate stage in which every port accepts both TLS and plaintext.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from enum import IntEnum
from typing import Any, Final, Literal, Self

from raftkv_operator.api.access import is_closed_by_default

EXPIRY_WARNING: Final = timedelta(days=8)
"""Time before a certificate's expiry at which it is reported. The alert RaftKVCertificateExpires uses the same time."""

Mode = Literal["Off", "Both", "Required"]
DEFAULT_GROUP: Final = "cert-manager.io"


@dataclass(frozen=True, slots=True)
class Issuer:
    """Reference to the cert-manager issuer that signs the certificates."""

    name: str
    kind: str = "Issuer"
    group: str = DEFAULT_GROUP


@dataclass(frozen=True, slots=True)
class KeyType:
    """The algorithm and the size in bits of a private key, with cert-manager's names."""

    algorithm: str = "ECDSA"
    size: int = 256

    @classmethod
    def parse(cls, group: Mapping[str, Any]) -> Self:
        """Parses ``tls.privateKey``."""
        return cls(group["algorithm"], group.get("size", 2048 if group["algorithm"] == "RSA" else 256))


@dataclass(frozen=True, slots=True)
class Tls:
    """The parsed ``spec.tls``."""

    clients: Literal["", "Both", "Required"] = ""
    """Whether clients may also connect without TLS (``Both``) or not (``Required``). It is empty only for versions
    before 0.9.0. An existing cluster then keeps its present mode, and a new cluster requires TLS."""
    client_cert_auth: bool = False
    names: tuple[str, ...] = ()
    """Additional host names and IP addresses by which clients reach the members."""
    issuer: Issuer | None = None
    secret: str = ""
    """Name of an externally managed Secret with the members' certificate."""
    client_secret: str = ""
    """Name of an externally managed Secret with the certificate for clients, including the operator."""
    key_type: KeyType | None = None
    """If None, existing keys of any type are kept, and new keys have the issuer's default type."""

    @classmethod
    def parse(cls, spec: Mapping[str, Any], version: str) -> Self | None:
        """Parses ``tls`` from a validated ``spec``. Returns None if the members use no TLS."""
        group: Mapping[str, Any] | None = spec.get("tls")
        if is_closed_by_default(version):
            group = {"clients": "Required", **(group or {})}
        if group is None:
            return None
        issuer: Mapping[str, str] | None = group.get("issuerRef")
        return cls(
            clients=group.get("clients", ""),
            client_cert_auth=bool(group.get("clientCertAuth", False)),
            names=tuple(group.get("names", ())),
            issuer=Issuer(**issuer) if issuer is not None else None,
            secret=group.get("secretName", ""),
            client_secret=group.get("clientSecretName", ""),
            key_type=KeyType.parse(group["privateKey"]) if "privateKey" in group else None,
        )


def _mode(value: object) -> Mode:
    return "Both" if value == "Both" else "Required" if value == "Required" else "Off"


class PeerTrust(IntEnum):
    """The certificate that a member presents to its peers, and the CAs that it trusts. Adjacent values can connect."""

    SHARED = 0
    """The client port's certificate and CAs, as in versions before 0.9.0."""
    BOTH_CAS = 1
    """The client port's certificate. The CAs of both certificates are trusted."""
    PEER_CERTIFICATE = 2
    """The peer certificate. The CAs of both certificates are trusted."""
    SEPARATE = 3
    """The peer certificate. Only the cluster's own CA is trusted."""

    @classmethod
    def of(cls, version: str) -> PeerTrust:
        """Returns the value that the members of a version must reach."""
        return cls.SEPARATE if is_closed_by_default(version) else cls.SHARED


PEER_TRUST_SETTING: Final = "tls.peerTrust"


@dataclass(frozen=True, slots=True)
class Stage:
    """The TLS modes of a member's peer and client ports. The peer mode also governs outgoing peer connections."""

    peers: Mode = "Off"
    clients: Mode = "Off"
    client_cert_auth: bool = False
    peer_trust: PeerTrust = PeerTrust.SHARED

    def __bool__(self) -> bool:
        return (self.peers, self.clients) != ("Off", "Off")

    def setting(self) -> dict[str, Any] | None:
        """Encodes the stage for a pod's settings annotation.

        Returns None if TLS is off, which matches the pods of earlier releases.
        """
        if not self:
            return None
        client_auth = {"clientCertAuth": True} if self.client_cert_auth else {}
        return {"peers": self.peers, "clients": self.clients, **client_auth}

    @classmethod
    def read(cls, settings: Mapping[str, Any]) -> Self:
        """Decodes the stage from a pod's settings. The annotation can be edited, so invalid values count as TLS off."""
        found = settings.get("tls")
        if not isinstance(found, dict):
            return cls()
        trust = next((step for step in PeerTrust if step == settings.get(PEER_TRUST_SETTING)), PeerTrust.SHARED)
        return cls(_mode(found.get("peers")), _mode(found.get("clients")), bool(found.get("clientCertAuth")), trust)

    @classmethod
    def of_new(cls, tls: Tls | None, version: str) -> Self:
        """Returns the stage in which the members of a new cluster start."""
        if tls is None:
            return cls()
        return cls("Required", tls.clients or "Required", tls.client_cert_auth, PeerTrust.of(version))
