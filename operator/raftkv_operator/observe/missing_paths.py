"""Recognizes the kubelet's report that a directory on which a member has run no longer exists (J3).

A path that the member has never used may be mistyped, and any other mount error may pass. Neither is evidence.
"""

from __future__ import annotations

import re
from typing import Final, Literal

from raftkv_operator.api.log_buffer import VOLUME
from raftkv_operator.observe.state import Observed

_MISSING_PATH: Final = re.compile(
    r'failed for volume "([^"]+)" ?: (?:path "[^"]*" does not exist|hostPath type check failed: .* is not a directory)'
)


def missing_path(observed: Observed, number: int) -> Literal["", "disk", "buffer claim", "hostPath"]:
    """Returns the volume of a bound member whose directory is missing. Empty if there is none."""
    pod, claim, identity = observed.pods.get(number), observed.claims.get(number), observed.cluster_identity
    report = _MISSING_PATH.search(observed.blocked_reason(number))
    if report is None or pod is None or claim is None or identity is None or identity.phase != "Opened":
        return ""
    if report[1] == claim.volume:
        return "disk"
    if all(buffer.place != pod.log_buffer.place for buffer in claim.used_buffers.buffers):
        return ""
    if (buffer_claim := observed.buffer_claim(number, pod.log_buffer)) is not None:
        return "buffer claim" if report[1] == buffer_claim.volume else ""
    return "hostPath" if (report[1], pod.host) == (VOLUME, claim.used_buffers.host) else ""
