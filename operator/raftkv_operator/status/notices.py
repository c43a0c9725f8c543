"""Notices: problems that do not stop the operator, but that the user would otherwise not learn about.

A notice is a condition that is present only while it is False. Its message is also appended to ``status.message`` in
every phase, and each new part of it causes one Warning event.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from raftkv_operator.api.crd_status import (
    ClusterStatus,
    SecretStatus,
)
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.observe.state import Observed
from raftkv_operator.status import integrity
from raftkv_operator.status.condition import Condition
from raftkv_operator.status.credentials import (
    AUTH_ENFORCED,
    AUTH_MANAGED,
    SECRETS_INTACT,
    deleted_secrets,
    unenforced_auth,
    unmanaged_auth,
)
from raftkv_operator.status.ignored import ignored_requests

SPEC_APPLIED: Final = "SpecApplied"
LOG_BUFFER_ALIGNED: Final = "LogBufferAligned"
_TYPES: Final = (SPEC_APPLIED, AUTH_ENFORCED, AUTH_MANAGED, SECRETS_INTACT, LOG_BUFFER_ALIGNED)
_NOT_APPLICABLE: Final = "RequestNotApplicable"
"""Reason while every ignored request is an expected one. It causes no event."""
_SEPARATOR: Final = "; "


def notices(spec: ClusterSpec | None, observed: Observed, secrets: list[SecretStatus] | None) -> list[Condition]:
    """Returns the current notices. ``secrets`` is the new ``status.secrets``."""
    if spec is None or observed.deleting_since is not None:
        return []
    found = list(integrity.conditions(observed))
    ignored = list(ignored_requests(spec, observed))
    if messages := [*observed.invalid_references, *(item.message for item in ignored)]:
        reason = _NOT_APPLICABLE if all(item.expected for item in ignored) else "RequestIgnored"
        reason = "InvalidName" if observed.invalid_references else reason
        found.append(Condition(SPEC_APPLIED, "False", reason, _SEPARATOR.join(messages)))
    found += filter(None, (unenforced_auth(spec, observed), unmanaged_auth(spec, observed)))
    if deleted := list(deleted_secrets(spec, observed, secrets or [])):
        found.append(Condition(SECRETS_INTACT, "False", "SecretDeleted", _SEPARATOR.join(deleted)))
    if risks := {number: node.log_buffer_risk for number, node in observed.nodes.items() if node.log_buffer_risk}:
        names = ", ".join(f"{observed.name}-{number}" for number in sorted(risks))
        text = f"a power loss can damage acknowledged writes in the log buffer of {names}: {risks[min(risks)]}"
        found.append(Condition(LOG_BUFFER_ALIGNED, "False", "BlocksTooLarge", text))
    return found


def with_notices(message: str, found: Iterable[Condition]) -> str:
    """Returns ``status.message`` with the notices appended."""
    return _SEPARATOR.join([message, *(item.message for item in found)])


def new_notices(status: ClusterStatus, old: ClusterStatus) -> Iterator[tuple[str, str]]:
    """Returns the reason and message of each warning that the old status did not contain."""
    before = _warnings(old)
    return ((key[0], message) for key, message in _warnings(status).items() if key not in before)


def _warnings(status: ClusterStatus) -> dict[tuple[str, str], str]:
    """Returns each warning's message, by its reason and the text that identifies it."""
    found = {}
    for condition in status.get("conditions", ()):
        reason, message = condition["reason"], condition["message"]
        if condition["type"] in integrity.TYPES:
            # Indexes, digests and counts change while the problem stays the same. The numbers in member names are kept.
            found[reason, re.sub(r"(?<![-\w])[0-9a-f]+\b", "", message)] = message
        elif condition["type"] in _TYPES and reason != _NOT_APPLICABLE:
            found |= {(reason, part): part for part in message.split(_SEPARATOR)}
    return found
