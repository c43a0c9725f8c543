"""Rules for enabling and disabling TLS on a running cluster.

Certificates are issued before any member is configured to present them, and the TLS mode changes one step at a time. A
member in mode ``Off`` and a member in mode ``Required`` cannot communicate, so all members pass through mode ``Both``,
which accepts connections with and without TLS. Members change their peer certificate in the same way, through the
values of ``PeerTrust``.

Progress is read from the template settings recorded on the pods. The next step starts only when no pod is two steps
away from it. This holds for any operator instance, however often the operator restarts during the change. Members
restart as for any other configuration change (M11).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace

from raftkv_operator.api.tls import Mode, PeerTrust, Stage, Tls
from raftkv_operator.decide.actions.objects import AskForCertificate, WriteCertificate
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import RuleResult, Wait
from raftkv_operator.observe.state import Observed


def current_stage(tls: Tls | None, version: str, observed: Observed) -> Stage:
    """Returns the TLS modes that the members' ports should use now."""
    running, known = _stages(observed)
    found = observed.security.certificates
    ready = found is not None and found.ready and observed.expired_certificate is None
    if tls is not None and not any(known) and known and not ready:
        return Stage()  # stay without TLS until the certificates are ready
    desired = _final_stage(tls, known, observed) if tls is not None else Stage()
    stage = replace(
        desired,
        peers=_next(desired.peers, {stage.peers for stage in running}),
        clients=_next(desired.clients, {stage.clients for stage in running}),
    )
    if not stage:
        return stage
    trust = PeerTrust.of(version)
    if found is None or not ready:
        trust = max((stage.peer_trust for stage in known if stage), default=trust)
    elif not found.peers_share_ca:
        trust = _next_trust(trust, {stage.peer_trust for stage in running if stage})
    return replace(stage, peer_trust=trust)


def _stages(observed: Observed) -> tuple[list[Stage], list[Stage]]:
    """Returns the stages of the members that run or are about to, and those of all members."""
    # A spoiled annotation must not pass for a member without TLS, which would make all others accept plaintext.
    readable = {number: pod for number, pod in observed.pods.items() if not pod.template.is_spoiled}
    pods = [Stage.read(pod.template.settings) for pod in readable.values()]
    without_pod = [workload for number, workload in observed.sets.items() if number not in readable]
    running = pods + [Stage.read(workload.template.settings) for workload in without_pod if workload.replicas]
    known = running + [Stage.read(workload.template.settings) for workload in without_pod if not workload.replicas]
    return running, known


def _next_trust(desired: PeerTrust, running: Collection[PeerTrust]) -> PeerTrust:
    """Returns the value nearest to the desired one that can connect to all running members."""
    if not running:
        return desired
    return PeerTrust(min(max(desired, max(running) - 1), min(running) + 1))


def _final_stage(tls: Tls, known: Collection[Stage], observed: Observed) -> Stage:
    new = ({stage.clients for stage in known} or _former_clients(observed)) <= {"Required"}
    return Stage("Required", tls.clients or ("Required" if new else "Both"), tls.client_cert_auth)


def _former_clients(observed: Observed) -> set[str]:
    """Returns the previous TLS modes of the client port, for use when no pod or StatefulSet records them.

    The set is empty for a new cluster.
    """
    cluster_identity, claims = observed.cluster_identity, observed.member_claims
    recorded = {claim.clients for claim in claims if claim.clients}
    if recorded or cluster_identity is None:
        return recorded
    if cluster_identity.clients:
        return {cluster_identity.clients}
    # Release 0.1.0 records neither the mode nor the defaults, and has no TLS.
    return {"Off"} if claims and not cluster_identity.defaults else set()


def _next(desired: Mode, running: Collection[Mode]) -> Mode:
    """Returns the desired mode, or ``Both`` while a running member is in the opposite mode."""
    opposite = {"Required": "Off", "Off": "Required"}.get(desired)
    return "Both" if opposite in running else desired


def certificates(view: ClusterView) -> Iterator[RuleResult]:
    """Yields the certificate writes and cert-manager requests that are due, and reports what prevents TLS."""
    found = view.observed.security.certificates
    if found is None:
        return
    for change in found.changes:
        yield WriteCertificate(change.secret, change.why)
    for role in found.requests:
        yield AskForCertificate(role)
    if found.problem and not found.ready:
        yield Wait("Certificates", f"waiting for certificates: {found.problem}", is_error=True)
