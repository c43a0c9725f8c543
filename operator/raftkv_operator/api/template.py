"""What a pod is made from, as its annotations note it: a member restarts for what its user has changed, nothing else.

The pod that the operator builds changes with its releases: a probe, a flag, a label. Such a change reaches the
StatefulSet at once and the member with its next restart, whatever that is for. So each pod carries

- ``first``: the hash that release 0.1.0 gives to this spec. Its operator restarts the pods of any other, and may be put
  back at any time. A pod that carries nothing else was made by it, and is judged by it.
- ``settings``: what the user has set of all that a running node would have to be restarted for. An operator compares
  the settings that it knows, so that it may meet pods of a later one.
- ``whole``: a hash over all of the pod, which tells whether the StatefulSet is up to date.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Self

from raftkv_operator.api import constants
from raftkv_operator.api.pods import PULL_SECRETS
from raftkv_operator.api.quantities import spelled_alike
from raftkv_operator.api.types import ClusterSpec

OWN_USER: Final[Mapping[str, int]] = dict.fromkeys(("runAsUser", "runAsGroup", "fsGroup"), constants.NODE_USER_ID)
"""User and groups of a pod whose spec says nothing of them."""


def _with_ring(value: Callable[[ClusterSpec], Any]) -> Callable[[ClusterSpec], Any]:
    return lambda spec: value(spec) if spec.ring_host_path else None


SETTINGS: Final[Mapping[str, Callable[[ClusterSpec], Any]]] = {
    "version": lambda spec: spec.version,
    "image.repository": lambda spec: spec.image_repository,
    "image.pullPolicy": lambda spec: spec.image_pull_policy,
    "consensus.heartbeatInterval": lambda spec: spec.heartbeat_milliseconds,
    "consensus.electionTimeout": lambda spec: spec.election_milliseconds,
    "logBuffer.minimumDurability": lambda spec: spec.minimum_durability,
    "logBuffer.source": lambda spec: spec.ring_host_path,
    "logBuffer.size": _with_ring(lambda spec: spec.ring_size),
    "logBuffer.drain.interval": _with_ring(lambda spec: spec.drain_milliseconds),
    "logBuffer.drain.size": _with_ring(lambda spec: spec.drain_size),
    "resources": lambda spec: dict(spec.resources) or None,
    "scheduling.antiAffinity": lambda spec: spec.anti_affinity,
    "scheduling.nodeSelector": lambda spec: dict(spec.node_selector) or None,
    "scheduling.tolerations": lambda spec: list(spec.tolerations) or None,
    "options.autoCompaction": lambda spec: [spec.compaction_mode, spec.compaction_retention] if spec.compacts else None,
    "options.quotaBackendBytes": lambda spec: spec.quota_bytes or None,
    "options": lambda spec: dict(spec.options.flags) or None,
    "pod": lambda spec: spec.pod.settings(),
    "pod.serviceAccountName": lambda spec: spec.pod.service_account or None,
    "pod.env": lambda spec: list(spec.pod.env) or None,
    "scheduling.nodeAffinity": lambda spec: dict(spec.pod.node_affinity) or None,
    "securityContext": lambda spec: None if spec.security_context == OWN_USER else spec.security_context,
    "tls": lambda spec: spec.stage.setting(),
}
"""The fields of the spec that reach a node only by a restart. One that a later release adds must be None where it is
not set, or every member restarts for it: pods that were made before do not carry it."""

UNKNOWN_TO_FIRST: Final = frozenset(
    {"options", "pod", "options.autoCompaction", "options.quotaBackendBytes", "securityContext", "tls"}
    | {"pod.serviceAccountName", "pod.env", "scheduling.nodeAffinity"}
)
"""Those that release 0.1.0 does not know: its hash says nothing of them, and its pods have none."""


@dataclass(frozen=True, slots=True)
class Template:
    """What a pod was made from, or is to be."""

    first: str = ""
    settings: Mapping[str, Any] = field(default_factory=dict)
    whole: str = ""
    left_open: frozenset[str] = field(default=frozenset(), compare=False)
    """Settings that no user has asked for: a pod of release 0.1.0 is not outdated by them."""

    def outdates(self, made: Template) -> bool:
        """Whether a pod that was made so must restart to be as this one is: its user has changed something."""
        if not made.settings:
            later = UNKNOWN_TO_FIRST - self.left_open
            return made.first != self.first or any(_value(self, name) is not None for name in later)
        return any(_value(made, name) != _value(self, name) for name in SETTINGS)

    @property
    def pull_secrets(self) -> Any:
        """What the image is pulled with, for comparing. It outdates no pod: one that runs has its image."""
        pod = self.settings.get("pod")
        return pod.get(PULL_SECRETS) if isinstance(pod, dict) else None

    def annotations(self) -> dict[str, str]:
        """As a pod notes it."""
        return {
            constants.ANNOTATION_TEMPLATE: self.first,
            constants.ANNOTATION_SETTINGS: json.dumps(self.settings, sort_keys=True),
            constants.ANNOTATION_POD: self.whole,
        }

    @classmethod
    def read(cls, notes: Mapping[str, str]) -> Self:
        """From a pod's annotations. What is no JSON was edited by a person, and says nothing."""
        try:
            found = json.loads(notes.get(constants.ANNOTATION_SETTINGS, "{}"))
        except ValueError:
            found = {}
        return cls(
            notes.get(constants.ANNOTATION_TEMPLATE, ""),
            found if isinstance(found, dict) else {},
            notes.get(constants.ANNOTATION_POD, ""),
        )


def _value(template: Template, name: str) -> Any:
    """A setting to compare by. Resources are noted as the user wrote them, since earlier releases compare the text."""
    value = template.settings.get(name)
    if name == "pod" and isinstance(value, dict):
        return {key: one for key, one in value.items() if key != PULL_SECRETS} or None
    return spelled_alike(value) if name == "resources" else value


def settings(spec: ClusterSpec) -> dict[str, Any]:
    """What the user has set of all that needs a restart."""
    found = ((name, value(spec)) for name, value in SETTINGS.items())
    return {name: value for name, value in found if value is not None}
