"""Notices: problems that do not stop the operator, but that the user would otherwise not learn about.

A notice is a False condition. Its message is also appended to ``status.message`` in every phase, and each new part of
it causes one Warning event. Without a problem the condition is absent, unless ``confirmations`` reports it as True.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from raftkv_operator.api.crd_status import ClusterStatus, SecretStatus
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.observe.state import Observed
from raftkv_operator.status import integrity
from raftkv_operator.status.condition import SEPARATOR, Condition, Finding, find_condition
from raftkv_operator.status.credentials import (
    SECRETS_INTACT,
    deleted_secrets,
    unenforced_auth,
    unmanaged_auth,
)
from raftkv_operator.status.ignored import ignored_requests
from raftkv_operator.status.risky_settings import risky_settings

SPEC_APPLIED: Final = "SpecApplied"
LOG_BUFFER_ALIGNED: Final = "LogBufferAligned"
_NOT_APPLICABLE: Final = "RequestNotApplicable"
"""Reason while every ignored request is an expected one. It causes no event."""


def notices(spec: ClusterSpec | None, observed: Observed, secrets: list[SecretStatus] | None) -> list[Condition]:
    """Returns the current notices. ``secrets`` is the new ``status.secrets``."""
    if spec is None or observed.resource.deleting_since is not None:
        return []
    found = list(integrity.conditions(spec, observed))
    ignored = list(ignored_requests(spec, observed))
    risky = dict(risky_settings(spec, observed))
    if messages := [
        *map(Finding, observed.resource.invalid_references),
        *(item.finding for item in ignored),
        *risky.values(),
    ]:
        reason = next(iter(risky), _NOT_APPLICABLE) if all(item.expected for item in ignored) else "RequestIgnored"
        reason = "InvalidName" if observed.resource.invalid_references else reason
        found.append(Condition.listing(SPEC_APPLIED, reason, messages))
    found += filter(None, (unenforced_auth(spec, observed), unmanaged_auth(spec, observed)))
    if deleted := list(deleted_secrets(spec, observed, secrets or [])):
        found.append(Condition.listing(SECRETS_INTACT, "SecretDeleted", deleted))
    if risks := {number: node.log_buffer_risk for number, node in observed.nodes.items() if node.log_buffer_risk}:
        names = ", ".join(f"{observed.name}-{number}" for number in sorted(risks))
        text = f"a power loss can damage acknowledged writes in the log buffer of {names}: {risks[min(risks)]}"
        found.append(Condition(LOG_BUFFER_ALIGNED, "False", "BlocksTooLarge", text))
    return found


def with_notices(message: str, found: Iterable[Condition]) -> str:
    """Returns ``status.message`` with the notices appended."""
    return SEPARATOR.join([message, *(item.message for item in found)])


def first_remedy(found: Iterable[Condition]) -> Finding | None:
    """Returns the first finding that has a remedy. A reconciled cluster offers it as the next step."""
    return next((part for notice in found for part in notice.parts if part.remedy is not None), None)


def new_notices(found: Iterable[Condition], old: ClusterStatus) -> Iterator[tuple[str, str]]:
    """Yields the reason and message of each warning that the stored status does not contain."""
    for notice in found:
        stored = find_condition(old, notice.type)
        reported = _fingerprint(notice.type, stored["message"]) if stored.get("reason") == notice.reason else ""
        for part in (finding.text for finding in notice.findings):
            if notice.reason != _NOT_APPLICABLE and _fingerprint(notice.type, part) not in reported:
                yield notice.reason, part


def _fingerprint(kind: str, message: str) -> str:
    """Returns the text by which a message is recognized in the stored status."""
    if kind in integrity.TYPES:
        # Indexes, digests and counts change while the problem stays the same. The numbers in member names are kept.
        message = re.sub(r"(?<![-\w])[0-9a-f]+\b", "", message)
    return f"{SEPARATOR}{message}{SEPARATOR}"
