"""Parses ``--found-anew``, with which the operator re-creates a cluster from one member's data under new IDs.

The format is ``from=CLUSTER,cluster=ID,member=ID,disk=UUID``, with all values in hexadecimal. ``from`` is the ID of the
abandoned cluster. The other values are the identity that the operator issued for the new cluster (M1).
"""

from __future__ import annotations

import re
from dataclasses import dataclass

_TEXT = re.compile(r"from=([0-9a-f]{1,16}),cluster=([0-9a-f]{1,16}),member=([0-9a-f]{1,16}),disk=([0-9a-f]{32})")


@dataclass(frozen=True, slots=True)
class FoundAnew:
    """The parsed value of ``--found-anew``: the abandoned cluster's ID, and the new identity."""

    abandoned_cluster_id: int
    cluster_id: int
    member_id: int
    disk_uuid: bytes


def parse_found_anew(text: str) -> FoundAnew | None:
    """Parses the value of ``--found-anew``. Returns None if it is empty, and raises ``ValueError`` if it is invalid."""
    if not text:
        return None
    found = _TEXT.fullmatch(text)
    if found is None:
        raise ValueError(f"{text!r} is not of the form from=CLUSTER,cluster=ID,member=ID,disk=UUID")
    abandoned_cluster_id, cluster, member = (int(number, 16) for number in found.groups()[:3])
    if not cluster or not member or cluster == abandoned_cluster_id:
        raise ValueError("the IDs in cluster= and member= must not be 0, and from= and cluster= must be different IDs")
    return FoundAnew(abandoned_cluster_id, cluster, member, bytes.fromhex(found[4]))
