"""The time at which a Secret's certificate stops working: the first expiry in the chain that its verifiers need."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final, Self

from raftkv_operator.api.tls import EXPIRY_WARNING
from raftkv_operator.certificates import pem
from raftkv_operator.certificates.secret_format import CertificateSecret

_WARNING_SHARE_OF_LIFETIME: Final = 0.25
"""Issuers renew a certificate when a third of its lifetime remains. An earlier warning would report each renewal."""


@dataclass(frozen=True, slots=True)
class CertificateExpiry:
    """A certificate's Secret and expiry time, as listed in the status."""

    secret: str
    until: datetime
    limited_by: str = ""
    """The subject of the CA that expires at ``until``. Empty if the certificate itself expires first."""
    warning: timedelta = EXPIRY_WARNING
    """The remaining validity below which a renewal is overdue."""
    is_verified: bool = True
    """Whether connections fail after the expiry. Members verify the client certificate only with clientCertAuth."""

    @classmethod
    def of(cls, secret: CertificateSecret, verifiers: Iterable[CertificateSecret], *, is_verified: bool = True) -> Self:
        """Returns the expiry of a Secret's certificate for its own ``ca.crt`` and for those of the ``verifiers``."""
        leaf = secret.chain[0]
        limits = (pem.first_to_expire(secret.chain, verifier.authorities) for verifier in (secret, *verifiers))
        first = min((leaf, *filter(None, limits)), key=lambda certificate: certificate.not_valid_after_utc)
        if first != leaf:
            return cls(secret.name, first.not_valid_after_utc, pem.subject(first), is_verified=is_verified)
        lifetime = leaf.not_valid_after_utc - leaf.not_valid_before_utc
        warning = min(EXPIRY_WARNING, lifetime * _WARNING_SHARE_OF_LIFETIME)
        return cls(secret.name, leaf.not_valid_after_utc, warning=warning, is_verified=is_verified)

    def has_passed(self, now: datetime) -> bool:
        """Returns whether the certificate or its CA has expired."""
        return self.until <= now

    def is_near(self, now: datetime) -> bool:
        """Returns whether the renewal is overdue. It still is after the expiry."""
        return self.until - now < self.warning
