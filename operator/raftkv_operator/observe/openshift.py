"""Reads the error with which OpenShift's security context constraints reject a pod."""

from __future__ import annotations

import re
from typing import Final

_REJECTION: Final = "unable to validate against any security context constraint"
_NOISE: Final = re.compile(
    r'provider "[^"]+": Forbidden: not usable by user or serviceaccount(?:, )?'
    r"|provider [\w.-]+: "
    r"|Invalid value: \S+: (?=\d+ is not an allowed group)"
)
_REJECTED_ID: Final = re.compile(r"(\d+) is not an allowed group|runAsUser: Invalid value: (\d+)")


def shorten_rejection(message: str) -> str:
    """Keeps only the rejected fields of such an error, and returns any other message unchanged.

    The error also lists every constraint that the pod may not use, which would fill the status before the cause.
    """
    return _NOISE.sub("", message).replace(", ]", "]") if _REJECTION in message else message


def rejected_ids(message: str) -> set[int]:
    """Returns the user and group IDs that such an error rejects."""
    return {int(group or user) for group, user in _REJECTED_ID.findall(message)} if _REJECTION in message else set()
