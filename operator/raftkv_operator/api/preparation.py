"""One-time preparation of a member's disk before the member starts, for example restoring a backup onto it.

A preparation runs in an init container that has the member's image and disk. It uses the identity that
``status.identity`` binds to that disk. It must be idempotent, because a pod can be re-created and a container can be
restarted at any time.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Self

from raftkv_operator.api.objects import Object

_PLACEMENT: Final = "placement "


@dataclass(frozen=True, slots=True)
class Preparation:
    """The parts of a preparation's init container that differ from the member's container."""

    title: str
    """Human-readable description of the data source, for example ``s3://backups/demo.db``.

    A pod that has started a preparation is kept as long as the title is unchanged, even if other fields change. The
    title must therefore include every value that a user might correct.
    """
    remedy: str
    """Advice shown to the user if the preparation fails."""
    arguments: tuple[str, ...]
    """Arguments of the image's binary, starting with the subcommand. Empty for a placement, which has no init
    container."""
    environment: tuple[Object, ...] = ()
    volumes: tuple[Object, ...] = ()
    """Pod volumes that are needed in addition to the member's own."""
    mounts: tuple[Object, ...] = ()
    opens_log: bool = False
    """Whether the init container opens the member's log, and therefore gets the member's flags for the log buffer."""

    @classmethod
    def placement(cls, claim_name: str, volumes: tuple[Object, ...]) -> Self:
        """Returns a preparation that only adds volumes, which restricts the pod to the hosts that can mount them."""
        return cls(f"{_PLACEMENT}with claim {claim_name}", "", (), volumes=volumes)

    @classmethod
    def passed_over(cls, claim_name: str) -> Self:
        """Returns a preparation that adds nothing to the pod.

        Its title records that the member cannot run on a host where this claim can be mounted.
        """
        return cls(f"{_PLACEMENT}apart from claim {claim_name}", "", ())


def changes_disk(title: str) -> bool:
    """Whether a title names a preparation that writes the disk, as opposed to a placement or none."""
    return bool(title) and not title.startswith(_PLACEMENT)
