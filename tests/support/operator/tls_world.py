"""The operator's model with cert-manager, and with connections that require a successful TLS handshake.

A connection is verified only when it is opened. After an expiry, the members and the operator therefore keep working
until their processes restart. The members receive a changed Secret after ``KUBELET_SYNC``.
"""

from __future__ import annotations

import base64
from datetime import timedelta
from itertools import permutations

import yaml
from cryptography import x509
from cryptography.x509 import verification
from raftkv_operator import metrics
from raftkv_operator.loop import ClusterLoop
from raftkv_operator.observe.interfaces import CERTIFICATES, PODS, SECRETS, MemberError

from tests.support.cert_manager import CertManager
from tests.support.manual import ROOT
from tests.support.operator.certificates import CLIENTS, MEMBERS, PEERS
from tests.support.operator.fakes import FakeMembers
from tests.support.operator.world import NAME, NAMESPACE, World, copy_of
from tests.support.procedures import CERT_MANAGER_CA

KUBELET_SYNC = timedelta(seconds=90)
_ANY_EXTENSIONS = verification.ExtensionPolicy.permit_all()
_CA_EXTENSIONS = _ANY_EXTENSIONS.require_present(x509.BasicConstraints, verification.Criticality.AGNOSTIC, None)


def verifies(chain, cas, now):
    """Returns whether a PEM chain is valid at a time. The verifier shares no code with the operator."""
    leaf, *intermediates = x509.load_pem_x509_certificates(chain)
    policy = verification.PolicyBuilder().store(verification.Store(x509.load_pem_x509_certificates(cas))).time(now)
    policy = policy.extension_policies(ca_policy=_CA_EXTENSIONS, ee_policy=_ANY_EXTENSIONS)
    try:
        policy.build_client_verifier().verify(leaf, intermediates)
    except verification.VerificationError:
        return False
    return True


def recipe():
    """Returns the manual's issuers and CA by name."""
    return {item["metadata"]["name"]: item for item in yaml.safe_load_all(CERT_MANAGER_CA.steps()[0])}


class TlsWorld(World):
    """A world whose members mount the certificates that the operator writes."""

    def __init__(self, spec=None):
        self.cert_manager = CertManager(self)
        self._mounted_files = {}
        """The files of each certificate Secret, as the members' pods have them."""
        self._changed_at = None
        self._connected_pods = set()
        """The UIDs of the pods that have connections to their peers."""
        super().__init__(spec)

    # --- the API that cert-manager uses ---

    def read(self, plural, name):
        return copy_of(self.objects.get((plural, name)))

    def certificates(self):
        return copy_of(self.of(CERTIFICATES))

    def write_secret(self, secret):
        self.store(SECRETS, secret)

    def write_status(self, name, status):
        self.get(CERTIFICATES, name)["status"] = status

    def install(self, *manifests):
        """Applies issuers and Certificates."""
        for manifest in copy_of(manifests):
            manifest["metadata"] |= {"uid": f"uid-{self.next()}", "resourceVersion": "1"}
            self.objects[f"{manifest['kind'].lower()}s", manifest["metadata"]["name"]] = manifest
        self.cert_manager.run(self.now)

    # --- connections ---

    def files(self, secret):
        data = (self.get(SECRETS, secret) or {}).get("data", {})
        return {name: base64.b64decode(content) for name, content in data.items()}

    def accepts(self, client):
        """Returns whether a client with these files can open a connection."""
        member = self._mounted_files.get(MEMBERS)
        if not member or not verifies(member["tls.crt"], client["ca.crt"], self.now):
            return False
        verifies_clients = self.cluster["spec"].get("tls", {}).get("clientCertAuth")
        return not verifies_clients or verifies(client["tls.crt"], member["ca.crt"], self.now)

    def serves_new_clients(self, secret=CLIENTS):
        """Returns whether a client that mounts a Secret now could write."""
        has_quorum = any(map(self.serves_writes, self.clusters.values()))
        return has_quorum and (self.spec.tls is None or self.accepts(self.files(secret)))

    def tick(self, seconds=1.0):
        self.cert_manager.run(self.now)
        current = {name: files for name in (MEMBERS, PEERS) if (files := self.files(name))}
        self._mounted_files = current | self._mounted_files
        self._changed_at = None if current == self._mounted_files else self._changed_at or self.now
        if self._changed_at and self.now - self._changed_at >= KUBELET_SYNC:
            self._mounted_files = current
        pods = {pod["metadata"]["uid"] for pod in self.of(PODS)}
        self._connected_pods = pods if self.peers_connect() else pods & self._connected_pods
        super().tick(seconds)

    def peer_files(self, pod):
        """Returns the chain that a pod presents to its peers and the CAs that it trusts, or None without TLS."""
        (container,) = pod["spec"]["containers"]
        variables = {variable["name"]: variable.get("value") for variable in container["env"]}
        volumes = {volume["name"]: volume.get("secret", {}).get("secretName") for volume in pod["spec"]["volumes"]}
        secrets = {mount["mountPath"]: volumes[mount["name"]] for mount in container["volumeMounts"]}
        if "RAFTKV_PEER_CERT_FILE" not in variables:
            return None
        paths = (variables[f"RAFTKV_PEER_{name}_FILE"].rpartition("/") for name in ("CERT", "TRUSTED_CA"))
        found = tuple(self._mounted_files.get(secrets[directory], {}).get(name) for directory, _, name in paths)
        return found if all(found) else None

    def peers_connect(self):
        """Returns whether every member with TLS could open a connection to every other one."""
        files = [found for pod in self.of(PODS) if (found := self.peer_files(pod))]
        return all(verifies(chain, cas, self.now) for (chain, _), (_, cas) in set(permutations(files, 2)))

    def live_ids(self, raft):
        return {member for member in super().live_ids(raft) if self._is_connected(raft, member)}

    def _is_connected(self, raft, member):
        entry = raft.members.get(member)
        return entry is None or self.pod_of(entry[0].number)["metadata"]["uid"] in self._connected_pods

    def _ready(self, disk):
        identity = disk.identity
        return super()._ready(disk) and self._is_connected(self.clusters[identity.cluster_id], identity.member_id)

    def operator(self, **options):
        channels = set()

        def members_for(_token, credentials=None):
            return _TlsMembers(self, credentials, channels)

        return ClusterLoop((NAMESPACE, NAME), self.kube, members_for, clock=lambda: self.now, **options)

    # --- time ---

    def run(self, loop, minutes):
        """Runs a pass every ten seconds."""
        for _ in range(minutes * 6):
            self.step(loop)
            self.tick(9)

    def run_until_idle(self, loop):
        """Runs passes until the operator and the kubelets have nothing to do. The cluster may still be broken."""
        for _ in range(100):
            before = self.side_effects
            self.tick(KUBELET_SYNC.total_seconds() / 3)
            self.step(loop)
            if self.side_effects == before and self._changed_at is None:
                return
        raise AssertionError(f"the operator keeps writing: {self.writes[-6:]}")

    def firing_expiry_alerts(self):
        """Returns the labels of the operator's series for which RaftKVCertificateExpires has begun to fire."""
        (rule,) = (rule for rule in _ALERTS if rule["alert"] == "RaftKVCertificateExpires")
        (days,) = {int(term.split()[0]) for term in rule["expr"].split("<")[1:]}
        deadline = self.now + timedelta(days=days) - timedelta(hours=int(rule["for"].removesuffix("h")))
        samples = (sample for family in metrics.REGISTRY.collect() for sample in family.samples)
        used = (item for item in samples if f"({item.name} " in rule["expr"] and item.labels["cluster"] == NAME)
        return [item.labels for item in used if item.value < deadline.timestamp()]


_ALERTS = yaml.safe_load((ROOT / "deploy/prometheus/alerts.yaml").read_text())["groups"][0]["rules"]


class _TlsMembers(FakeMembers):
    def __init__(self, world, credentials, channels):
        super().__init__(world)
        self._credentials, self._channels = credentials, channels

    def _disk(self, address):
        pod, disk = super()._disk(address)
        channel = pod["metadata"]["uid"], self._credentials
        if address.startswith("https://") and channel not in self._channels:
            own = self._credentials
            if own is None or not self.world.accepts({"ca.crt": own.authorities, "tls.crt": own.chain}):
                raise MemberError("UNAVAILABLE", "failed to connect to all addresses: Tls handshake failed")
            self._channels.add(channel)
        return pod, disk
