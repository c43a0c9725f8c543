"""TLS on a living cluster: certificates before anything that shows them, and one step at a time.

Members that listen without TLS and members that ask for it do not hear each other. Between the two all of them take
both. How far a cluster is stands on its pods, in what they were made from: a step is taken when no pod is left that is
two steps away, whoever looks, and however often an operator has died on the way. The restarts are those of any other
change (M11).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Final

from raftkv_operator.api.tls import Mode, Stage
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.api.versions import older
from raftkv_operator.decide.actions import Answer, AskForCertificate, Stall, Wait, WriteCertificate
from raftkv_operator.decide.picture import Picture
from raftkv_operator.observe.views import Observed

FIRST_VERSION: Final = "0.2.0"
"""The first whose members can take connections with and without TLS on one port."""


def staged(spec: ClusterSpec, seen: Observed) -> ClusterSpec:
    """The spec with what the members' ports take now."""
    pods = [Stage.read(pod.template.settings) for pod in seen.pods.values()]
    coming = [one for number, one in seen.sets.items() if number not in seen.pods]
    running = pods + [Stage.read(one.template.settings) for one in coming if one.replicas]
    known = running + [Stage.read(one.template.settings) for one in coming if not one.replicas]
    tls = spec.tls
    ready = seen.certificates is not None and seen.certificates.ready
    if tls is not None and not any(known) and ((known and not ready) or older(spec.version, FIRST_VERSION)):
        return replace(spec, stage=Stage())  # it goes on without until there is something to show
    if tls is None:
        wished = Stage()
    else:
        new = ({one.clients for one in known} or _former_clients(seen)) <= {"Required"}
        wished = Stage("Required", tls.clients or ("Required" if new else "Both"), tls.client_cert_auth)
    return replace(
        spec,
        stage=replace(
            wished,
            peers=_next(wished.peers, {one.peers for one in running}),
            clients=_next(wished.clients, {one.clients for one in running}),
        ),
    )


def _former_clients(seen: Observed) -> set[str]:
    """What the client ports took, where no pod and no StatefulSet tells it; nothing for a new cluster."""
    latch, claims = seen.latch, seen.member_claims
    noted = {one.clients for one in claims if one.clients}
    if noted or latch is None:
        return noted
    if latch.clients:
        return {latch.clients}
    return {"Off"} if claims and not latch.defaults else set()  # release 0.1.0 notes neither, and has no TLS


def _next(wished: Mode, running: Collection[Mode]) -> Mode:
    """The wish, or what all that run and those that are as wished understand."""
    opposite = {"Required": "Off", "Off": "Required"}.get(wished)
    return "Both" if opposite in running else wished


def certificates(picture: Picture) -> Iterator[Answer]:
    """Writes what is due."""
    found = picture.seen.certificates
    if found is None:
        return
    for change in found.changes:
        yield WriteCertificate(change.secret, change.why)
    for role in found.requests:
        yield AskForCertificate(role)
    if found.problem and not found.ready:
        yield Wait("Certificates", f"waiting for certificates: {found.problem}")
    if older(picture.spec.version, FIRST_VERSION):
        text = f"members of version {picture.spec.version} run without TLS: spec.tls needs version {FIRST_VERSION}"
        yield Stall("VersionWithoutTLS", text)
