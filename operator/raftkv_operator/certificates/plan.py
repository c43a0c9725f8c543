"""Decides which certificate changes are due, as a pure function of the Secrets and the spec."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Final, Literal

from raftkv_operator.api import constants
from raftkv_operator.api.tls import Tls
from raftkv_operator.api.types import Names, Object
from raftkv_operator.certificates import pem
from raftkv_operator.certificates.secret_format import CertificateSecret

Role = Literal["authority", "members", "clients"]
LEAVES: Final[tuple[Role, ...]] = ("members", "clients")
RENEW_BEFORE: Final = pem.LIFE / 3
CA_RENEW_BEFORE: Final = pem.CA_LIFETIME / 5
PROPAGATION_DELAY: Final = timedelta(minutes=3)
"""Time after which every pod is assumed to have a changed Secret. Kubelets sync once a minute, and may be late."""
OLD_CA_TRUSTED_FOR: Final = timedelta(days=7)
"""Time for which an old CA stays trusted in addition to the new one."""
_CA_CHANGED: Final = "the CA has changed"


@dataclass(frozen=True, slots=True)
class ObservedSecrets:
    """The observed certificate Secrets and cert-manager Certificates, by role. A missing object has no entry."""

    managed: Mapping[Role, CertificateSecret] = field(default_factory=dict)
    external: Mapping[Role, CertificateSecret] = field(default_factory=dict)
    """Secrets that cert-manager or a user maintains."""
    requests: Mapping[Role, Object] = field(default_factory=dict)
    """The Certificate objects that were created for cert-manager."""


@dataclass(frozen=True, slots=True)
class Change:
    """A pending write of a Secret. It applies only if the Secret and its source are unchanged since they were read."""

    role: Role
    secret: str
    why: str
    observed: str = ""
    """The Secret's resourceVersion. Empty if the Secret does not exist."""
    source: str = ""
    """The resourceVersion of the source: the CA's Secret, or the Secret that is copied."""
    installs_certificate: bool = True
    """Whether the write installs a new certificate. If False, only the list of trusted CAs changes."""
    authorities: tuple[pem.Certificate, ...] = ()
    notes: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class CertificateExpiry:
    """A certificate's Secret and expiry time, as listed in the status."""

    secret: str
    until: datetime


@dataclass(frozen=True, slots=True)
class Certificates:
    """The state of a cluster's certificates, as input for the rules and the status."""

    ready: bool = False
    """Whether members and clients have certificates, and trust each other's certificates."""
    changes: tuple[Change, ...] = ()
    requests: tuple[Role, ...] = ()
    """The roles whose cert-manager Certificate must be created or updated."""
    problem: str = ""
    """The reason why a certificate is missing or cannot be renewed. Empty if there is no problem."""
    listed: tuple[CertificateExpiry, ...] = ()
    missing_names: tuple[str, ...] = ()
    """The entries of ``spec.tls.names`` that a user-supplied certificate does not include."""

    @property
    def expires(self) -> datetime | None:
        """The earliest expiry time of any certificate, or None if there is no certificate."""
        return min((item.until for item in self.listed), default=None)


@dataclass(frozen=True, slots=True)
class DesiredTls:
    """The desired TLS configuration, from the custom resource."""

    tls: Tls
    names: Names
    rotate: str = ""
    renew: str = ""

    @property
    def hosts(self) -> tuple[str, ...]:
        """All names and addresses by which a member may be reached.

        One wildcard covers all pod names, so scaling does not change the certificate.
        """
        names = self.names
        service, pods = names.client_service, f"*.{names.peer_service}.{names.namespace}.svc"
        managed = (service, f"{service}.{names.namespace}", names.service_host, f"{names.service_host}.cluster.local")
        found = (
            *managed,
            pods,
            f"{pods}.cluster.local",
            "localhost",
            "127.0.0.1",
            "::1",
            *map(pem.plain, self.tls.names),
        )
        return tuple(dict.fromkeys(found))

    def secret(self, role: Role) -> str:
        """Returns the name of the Secret that the operator writes for a role."""
        names = self.names
        return {
            "authority": names.ca_secret,
            "members": names.tls_secret,
            "clients": names.client_tls_secret,
        }[role]

    def external(self, role: Role) -> str:
        """Returns the name of the Secret that cert-manager or a user writes. Empty if the cluster uses its own CA."""
        if self.tls.issuer is not None:
            return f"{self.secret(role)}-issued"
        return self.tls.secret if role == "members" else self.tls.client_secret

    def common_name(self, role: Role) -> str:
        """Returns the common name of the certificate for a role."""
        return f"{self.names.cluster}-{'members' if role == 'members' else 'client'}"


def look(desired: DesiredTls, current_secrets: ObservedSecrets, now: datetime) -> Certificates:
    """Returns the state of the cluster's certificates, with the changes that are due now."""
    foreign = [item.name for item in current_secrets.managed.values() if item.foreign]
    if foreign:
        return Certificates(
            problem=f"Secret {foreign[0]} already exists and is not owned by this cluster. Rename or delete it"
        )
    changes: list[Change] = []
    problems: list[str] = []
    own = not desired.external("members")
    authority = current_secrets.managed.get("authority") if own else None
    if own:
        changes += _authority(desired, authority, now)
    source_errors = {
        role: "" if own else _source_error(desired, role, current_secrets.external.get(role), current_secrets, now)
        for role in LEAVES
    }
    # The pair that would be in use after copying. It is copied only if the two sides accept each other.
    usable = {role: current_secrets.external[role] for role in LEAVES if not own and not source_errors[role]}
    mismatch = _trust_error(desired, {**current_secrets.managed, **usable}) if usable else ""
    for role in LEAVES:
        if own and (authority is None or any(item.role == "authority" for item in changes)):
            break
        source = authority if own else current_secrets.external.get(role)
        why = source_errors[role] or mismatch
        if source is None or why:
            problems.append(why)
            continue
        failure = _failure(current_secrets, role)
        if failure:
            problems.append(f"cert-manager has not renewed Certificate {desired.secret(role)}: {failure}")
        changes += _leaf(desired, role, current_secrets, source, own, now)
    listed = (
        CertificateExpiry(item.name, item.expires)
        for item in current_secrets.managed.values()
        if item.expires is not None
    )
    in_use = _trust_error(desired, current_secrets.managed)
    supplied = current_secrets.external.get("members") if desired.tls.secret and not source_errors["members"] else None
    return Certificates(
        ready=all(role in current_secrets.managed for role in LEAVES) and not in_use,
        changes=tuple(changes),
        requests=tuple(_requests(desired, current_secrets)),
        problem="; ".join(dict.fromkeys(problems)) or in_use,
        listed=tuple(sorted(listed, key=lambda item: (item.until, item.secret))),
        missing_names=tuple(
            name for name in desired.tls.names if supplied and not pem.serves(pem.plain(name), supplied.chain[0])
        ),
    )


def _trust_error(desired: DesiredTls, secrets: Mapping[Role, CertificateSecret]) -> str:
    """Returns the reason why members and clients with these Secrets would reject each other.

    The reason is empty if they would not, or if one of the Secrets is missing.
    """
    members, clients = secrets.get("members"), secrets.get("clients")
    if members is None or clients is None:
        return ""
    # Members verify a client's certificate only with clientCertAuth.
    checks = [(clients, members), *([(members, clients)] if desired.tls.client_cert_auth else [])]
    for verifier, peer in checks:
        if peer.chain and not pem.trusted(peer.chain, verifier.authorities):
            remedy = "Sign both certificates with one CA, or put both CAs into each ca.crt"
            if desired.tls.issuer is not None:
                remedy = "Use an issuer that signs both with one CA: a SelfSigned issuer does not"
            return f"ca.crt in Secret {verifier.name} does not trust the certificate in Secret {peer.name}. {remedy}"
    return ""


def _authority(desired: DesiredTls, stored: CertificateSecret | None, now: datetime) -> Iterator[Change]:
    secret, observed = desired.secret("authority"), stored.resource_version if stored is not None else ""
    notes = ((constants.ANNOTATION_LAST_REQUEST, desired.rotate),) if desired.rotate else ()
    if stored is None or stored.expires is None or not pem.fits(stored.chain[0], stored.key):
        yield Change("authority", secret, "the cluster has no CA yet", observed, notes=notes)
    elif desired.rotate and stored.notes.get(constants.ANNOTATION_LAST_REQUEST) != desired.rotate:
        yield Change("authority", secret, f"{constants.ANNOTATION_ROTATE} requests a new CA", observed, notes=notes)
    elif stored.expires - now < CA_RENEW_BEFORE:
        yield Change("authority", secret, f"the CA expires on {stored.expires:%Y-%m-%d}", observed, notes=notes)


def _leaf(
    desired: DesiredTls,
    role: Role,
    current_secrets: ObservedSecrets,
    source: CertificateSecret,
    own: bool,
    now: datetime,
) -> Iterator[Change]:
    """Yields the change that is due for the members' or the clients' Secret, if any.

    A CA is rotated in three steps. The new CA is trusted first, then a certificate that it signed is presented, and
    finally the old CA is no longer trusted.
    """
    stored, other = (
        current_secrets.managed.get(role),
        current_secrets.managed.get("clients" if role == "members" else "members"),
    )
    current = source.chain[:1] if own else source.authorities
    secret, request_annotation = (
        desired.secret(role),
        ((constants.ANNOTATION_LAST_REQUEST, desired.renew),) if desired.renew else (),
    )
    if stored is None or not stored.chain:
        observed = stored.resource_version if stored is not None else ""
        why, first = f"{role} need a certificate", dict(request_annotation)
        # A Secret that was deleted during a change of CA must go on trusting the old CA, as the other Secret does.
        old = _old_cas(other, current, now) if own and other is not None else ()
        if other is not None and old:
            end = _time(other.notes.get(constants.ANNOTATION_TRUSTED_UNTIL)) or now + OLD_CA_TRUSTED_FOR
            first[constants.ANNOTATION_TRUSTED_UNTIL] = end.isoformat(timespec="seconds")
        yield Change(role, secret, why, observed, source.resource_version, True, (*current, *old), tuple(first.items()))
        return
    why = _outdated(desired, role, stored, source, now) if own else _renewed(stored, source)
    adds_ca = any(item not in stored.authorities for item in current)
    old = _old_cas(stored, current, now)
    since, until = (
        _time(stored.notes.get(name))
        for name in (constants.ANNOTATION_TRUSTED_SINCE, constants.ANNOTATION_TRUSTED_UNTIL)
    )
    settled = since is None or now - since >= PROPAGATION_DELAY
    # A pod that has not received the last change trusts an old CA, and can verify the chain through cross-signing.
    settled = settled or (own and all(pem.trusted(source.cross_signed, [item]) for item in old))
    known = not adds_ca or pem.trusted(source.cross_signed[:1] if own else source.chain, stored.authorities)
    # The clients' Secret, which the operator also uses, trusts the old CA for as long as the members' Secret does.
    needed = own and role == "clients" and other is not None and any(item in other.authorities for item in old)
    if adds_ca or (old and until is None):
        until = now + OLD_CA_TRUSTED_FOR
    elif until is not None and now >= until and not why and not needed:
        old = ()
    # A deleted CA cannot cross-sign its successor. Clients that have only the old CA would reject a new certificate,
    # so the members present the old one for as long as that CA is trusted.
    uncrossed = role == "members" and why == _CA_CHANGED and bool(old) and not pem.trusted(source.cross_signed, old)
    installs_certificate = bool(why) and known and settled and not (uncrossed and until is not None and now < until)
    if installs_certificate and old and until is not None:
        until = max(until, now + PROPAGATION_DELAY)  # pods present the old certificate until their kubelets update it
    trusted_cas = (*current, *old)
    if not installs_certificate and set(trusted_cas) == set(stored.authorities):
        return
    notes = dict(request_annotation if installs_certificate else ())
    if adds_ca:
        notes[constants.ANNOTATION_TRUSTED_SINCE] = now.isoformat(timespec="seconds")
    if until is not None:
        notes[constants.ANNOTATION_TRUSTED_UNTIL] = until.isoformat(timespec="seconds") if old else ""
    if not installs_certificate:
        why = "a new CA is trusted ahead of its use" if adds_ca else "an old CA is no longer trusted"
    yield Change(
        role,
        secret,
        why,
        stored.resource_version,
        source.resource_version,
        installs_certificate,
        trusted_cas,
        tuple(sorted(notes.items())),
    )


def _old_cas(
    stored: CertificateSecret, current: tuple[pem.Certificate, ...], now: datetime
) -> tuple[pem.Certificate, ...]:
    """Returns the unexpired CAs that a Secret trusts in addition to the current ones."""
    return tuple(item for item in stored.authorities if item not in current and item.not_valid_after_utc > now)


def _outdated(
    desired: DesiredTls, role: Role, stored: CertificateSecret, authority: CertificateSecret, now: datetime
) -> str:
    """Returns the reason why a certificate from the cluster's own CA must be reissued. Empty if it need not be.

    A change of CA is checked last, because it can wait.
    """
    leaf = stored.chain[0]
    if not pem.fits(leaf, stored.key):
        return "the key does not match the certificate"
    changed = not pem.signed_by(leaf, authority.chain[:1])
    if leaf.not_valid_after_utc - now < (OLD_CA_TRUSTED_FOR if changed else RENEW_BEFORE):
        return f"the certificate expires on {leaf.not_valid_after_utc:%Y-%m-%d}"
    if role == "members" and pem.names(leaf) != frozenset(desired.hosts):
        return "the certificate's host names have changed"
    if desired.renew and stored.notes.get(constants.ANNOTATION_LAST_REQUEST) != desired.renew:
        return f"{constants.ANNOTATION_RENEW} requests a renewal"
    return _CA_CHANGED if changed else ""


def _renewed(stored: CertificateSecret, source: CertificateSecret) -> str:
    same = (stored.chain, stored.key) == (source.chain, source.key)
    return "" if same else f"Secret {source.name} has changed"


def _source_error(
    desired: DesiredTls, role: Role, source: CertificateSecret | None, current_secrets: ObservedSecrets, now: datetime
) -> str:
    """Returns the reason why a Secret from cert-manager or a user cannot be used. Empty if it can."""
    name = desired.external(role)
    if source is None:
        if desired.tls.issuer is None:
            return f"Secret {name} does not exist"
        detail = _failure(current_secrets, role) or _certificate_condition(current_secrets, role, "Ready").get(
            "message"
        )
        more = f"{detail} (see kubectl describe certificaterequests)" if detail else "it has no status yet"
        return f"cert-manager has not issued Certificate {desired.secret(role)}: {more}"
    found = pem.validation_error(source.chain, source.key, source.authorities, now)
    if found:
        return f"Secret {name}: {found}"
    if not pem.for_clients(source.chain[0]):
        return f"Secret {name}: the certificate's extended key usage does not allow client authentication"
    needed = (desired.names.service_host, desired.names.host(1)) if role == "members" else ()
    missing = [host for host in needed if not pem.serves(host, source.chain[0])]
    if missing:
        return f"Secret {name}: the certificate must be valid for {desired.hosts[2]} and {desired.hosts[4]}"
    return ""


def _certificate_condition(current_secrets: ObservedSecrets, role: Role, condition: str) -> Mapping[str, Any]:
    """Returns the condition of this type from a role's cert-manager Certificate. Empty if there is none."""
    found = (current_secrets.requests.get(role) or {}).get("status", {}).get("conditions") or ()
    return next((item for item in found if item.get("type") == condition), {})


def _failure(current_secrets: ObservedSecrets, role: Role) -> str:
    """Returns the reason why cert-manager's last attempt to issue a certificate failed. Empty if it did not fail.

    The ``Issuing`` condition is used, because ``Ready`` only reports what the Secret lacks.
    """
    found = _certificate_condition(current_secrets, role, "Issuing")
    return str(found.get("message") or found.get("reason") or "") if found.get("status") == "False" else ""


def _requests(desired: DesiredTls, current_secrets: ObservedSecrets) -> Iterator[Role]:
    if desired.tls.issuer is not None:
        for role in LEAVES:
            actual: Mapping[str, Any] = current_secrets.requests.get(role, {}).get("spec") or {}
            if any(actual.get(key) != value for key, value in request(desired, role).items()):
                yield role


def request(desired: DesiredTls, role: Role) -> Object:
    """Returns the ``spec`` of the cert-manager Certificate for a role."""
    issuer = desired.tls.issuer
    assert issuer is not None
    hosts = desired.hosts if role == "members" else ()
    addresses = [item for item in hosts if pem.is_address(item)]
    found: Object = {
        "secretName": desired.external(role),
        "commonName": desired.common_name(role),
        "issuerRef": {"name": issuer.name, "kind": issuer.kind, "group": issuer.group},
        "usages": ["digital signature", "key encipherment", *(["server auth"] if hosts else []), "client auth"],
        "privateKey": {"rotationPolicy": "Always"},
    }
    if hosts:
        found |= {"dnsNames": [item for item in hosts if item not in addresses], "ipAddresses": addresses}
    return found


def _time(text: str | None) -> datetime | None:
    """Parses a timestamp annotation, which a user may have edited. None if it is invalid or has no time zone."""
    try:
        found = datetime.fromisoformat(text or "")
    except ValueError:
        return None
    return found if found.tzinfo is not None else None
