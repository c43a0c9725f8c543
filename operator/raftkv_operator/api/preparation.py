"""What is done to a member's disk once before its node starts on it: founding a cluster there from a backup, say.

It is done in an init container, with the node's image and its disk, under the identity that the latch has for that very
disk. So it must bear being done again at any time: a pod may be made anew, and a container started again.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Self

from raftkv_operator.api.objects import Object

_PLACEMENT: Final = "placement "


@dataclass(frozen=True, slots=True)
class Preparation:
    """One init container: what differs from the node's own."""

    title: str
    """What the disk is made of, in words a person reads, such as ``s3://backups/demo.db``. A pod that has begun with it
    goes on as long as this stays, whatever becomes of the rest: all that a person may correct belongs into it."""
    remedy: str
    """What a person can do when it fails."""
    arguments: tuple[str, ...]
    """For the image's program, from the subcommand on. Empty for a placement, which has no init container."""
    environment: tuple[Object, ...] = ()
    volumes: tuple[Object, ...] = ()
    """Of the pod, besides those of the node."""
    mounts: tuple[Object, ...] = ()

    @classmethod
    def placement(cls, claim_name: str, volumes: tuple[Object, ...]) -> Self:
        """Only adds volumes to the pod, which restricts it to the hosts that can mount them."""
        return cls(f"{_PLACEMENT}with claim {claim_name}", "", (), volumes=volumes)

    @classmethod
    def passed_over(cls, claim_name: str) -> Self:
        """Adds nothing to the pod. Its title records that the member cannot run where this claim can be mounted."""
        return cls(f"{_PLACEMENT}apart from claim {claim_name}", "", ())


def changes_disk(title: str) -> bool:
    """Whether a title names a preparation that writes the disk, as opposed to a placement or none."""
    return bool(title) and not title.startswith(_PLACEMENT)
