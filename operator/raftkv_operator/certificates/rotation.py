"""The progress of one Secret through a change of CA, derived from its CAs and two of its annotations."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import Enum, auto
from typing import Final, Self

from raftkv_operator.api.constants import ANNOTATION_TRUSTED_SINCE, ANNOTATION_TRUSTED_UNTIL
from raftkv_operator.certificates import pem
from raftkv_operator.certificates.secret_format import CertificateSecret

PROPAGATION_DELAY: Final = timedelta(minutes=3)
"""Time after which every pod is assumed to have a changed Secret. Kubelets sync once a minute, and may be late."""
OLD_CA_TRUSTED_FOR: Final = timedelta(days=7)
"""Time for which an old CA stays trusted in addition to the new one."""


class State(Enum):
    """How far a Secret has moved to the current CA."""

    UNTRUSTED = auto()
    """The Secret does not trust the current CA. The next write adds it, and starts the overlap."""
    OVERLAP = auto()
    """The Secret also trusts an old CA. A new certificate is installed as soon as the peers accept it."""
    COMPLETE = auto()
    """The overlap has ended, or there is no old CA. An old CA is removed once no certificate depends on it."""


@dataclass(frozen=True, slots=True)
class Rotation:
    """A Secret's state, and the unexpired CAs that it trusts besides the current ones."""

    state: State = State.COMPLETE
    old: tuple[pem.Certificate, ...] = ()
    until: datetime | None = None
    """The end of the overlap. It is set whenever ``old`` is not empty."""

    @classmethod
    def read(cls, stored: CertificateSecret, current: tuple[pem.Certificate, ...], now: datetime) -> Self:
        """Derives the state of a Secret that should trust the ``current`` CAs."""
        recorded = cls.recorded(stored, current, now)
        if any(ca not in stored.authorities for ca in current):
            return cls(State.UNTRUSTED, recorded.old, now + OLD_CA_TRUSTED_FOR)
        return recorded

    @classmethod
    def recorded(cls, stored: CertificateSecret, current: tuple[pem.Certificate, ...], now: datetime) -> Self:
        """Returns the overlap that a Secret records, whether or not it trusts the current CAs."""
        old = tuple(ca for ca in stored.authorities if ca not in current and ca.not_valid_after_utc > now)
        until = _time(stored, ANNOTATION_TRUSTED_UNTIL)
        if not old:
            return cls(until=until)
        until = until or now + OLD_CA_TRUSTED_FOR
        return cls(State.OVERLAP if now < until else State.COMPLETE, old, until)

    def peers_accept(self, stored: CertificateSecret, source: CertificateSecret, own_ca: bool, now: datetime) -> bool:
        """Returns whether every pod would accept a certificate from ``source``, even if its Secret is not current."""
        chain = source.cross_signed[:1] if own_ca else source.chain
        if self.state is State.UNTRUSTED and not pem.trusted(chain, stored.authorities):
            return False
        propagated = not is_propagating(stored, now)
        return propagated or (own_ca and all(pem.trusted(source.cross_signed, [ca]) for ca in self.old))

    def locks_out_clients(self, ca: CertificateSecret) -> bool:
        """Returns whether clients may still rely on an old CA that was deleted before it could cross-sign ``ca``."""
        return self.state is not State.COMPLETE and bool(self.old) and not pem.trusted(ca.cross_signed, self.old)

    def extended(self, now: datetime) -> Self:
        """Extends the overlap until every pod presents the certificate that is installed now."""
        return replace(self, until=self.until and max(self.until, now + PROPAGATION_DELAY))

    def annotations(self, now: datetime, *, replaces_expired: bool = False) -> dict[str, str]:
        """Returns the annotations to write together with the CAs."""
        must_propagate = self.state is State.UNTRUSTED or replaces_expired
        found = {ANNOTATION_TRUSTED_SINCE: now.isoformat(timespec="seconds")} if must_propagate else {}
        if self.until is not None:
            found[ANNOTATION_TRUSTED_UNTIL] = self.until.isoformat(timespec="seconds") if self.old else ""
        return found


def is_propagating(secret: CertificateSecret, now: datetime) -> bool:
    """Returns whether pods may still lack a Secret's new CA, or the replacement of its expired certificate.

    A time far in the future is ignored, because it would postpone renewals and the offer of a recovery until then.
    """
    since = _time(secret, ANNOTATION_TRUSTED_SINCE)
    return since is not None and abs(now - since) < PROPAGATION_DELAY


def _time(secret: CertificateSecret, annotation: str) -> datetime | None:
    """Parses a timestamp annotation, which a user may have edited. None if it is invalid or has no time zone."""
    try:
        found = datetime.fromisoformat(secret.notes.get(annotation, ""))
    except ValueError:
        return None
    return found if found.tzinfo is not None else None
