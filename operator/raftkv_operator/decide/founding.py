"""A new cluster that begins with data: its founder's disk gets them before its first node knows who it is.

The founder is chosen, bound and written on its claim as any other (M1, M3). Then its pod makes the member in place,
under exactly the ids that were issued, where else the operator would call Bootstrap. The disk itself remembers what it
was made of, and is never made of anything else; the latch has it from the first pod that runs on it.
"""

from __future__ import annotations

import base64
import json
from dataclasses import replace
from typing import Final

from raftkv_operator.api import constants
from raftkv_operator.api.preparation import Preparation, changes_disk
from raftkv_operator.api.restore import Restore
from raftkv_operator.api.types import ClusterSpec, Latch
from raftkv_operator.decide.actions import Action, Stall, Wait, WriteLatch
from raftkv_operator.decide.member import MemberView
from raftkv_operator.decide.picture import Picture
from raftkv_operator.decide.rewinding import source
from raftkv_operator.observe.views import NodeIdentity, Settings

REVISION_STEP: Final = 1_000_000_000_000
"""As a node takes it that founds a cluster anew: more than a cluster writes in half a year at 60,000 puts a second."""


def founding(picture: Picture, member: MemberView) -> Preparation | None:
    """What the founder's disk is made of; None for any other member, and for one that is made already."""
    latch, restore = picture.latch, source(picture)
    if restore is None or latch.phase != "Latched" or member.number != latch.founder or not member.stamped:
        return None
    begun = member.set is not None and changes_disk(member.set.preparation)
    if any(m.carries_identity for m in picture.present) or not (member.empty or begun) or restore.location is None:
        return None
    served = _served(latch)
    request = bootstrap_request(picture.identity(member), first_settings(picture.spec))
    return Preparation(
        title=restore.title,
        remedy=_remedy(latch),
        arguments=(
            "snapshot",
            "restore",
            *_revised(restore, latch).arguments(restore.location.place()),
            *((f"--served-revision={served}",) if served else ()),
            f"--bootstrap={request}",
            "--formatted",
            f"--origin={restore.title}",
            f"--namespace={picture.seen.namespace}",
            f"--cluster-name={picture.seen.name}",
            f"--data-dir={constants.DATA_DIR}",
        ),
        environment=tuple(restore.location.env()),
        volumes=tuple(restore.location.volumes()),
        mounts=tuple(restore.location.mounts(read_only=True)),
    )


def _remedy(latch: Latch) -> str:
    if latch.rewinding:
        back = f"; the backup {latch.last_backup} has all that there was" if latch.last_backup else ""
        return f"correct spec.recovery.backTo{back}"
    return "correct spec.bootstrap.restore, or remove it to begin without data"


def _revised(restore: Restore, latch: Latch) -> Restore:
    """In the place of a cluster that is given up no revision may be served a second time, for other data."""
    if not latch.given_up:
        return restore
    return replace(restore, bump_revision=max(restore.bump_revision, REVISION_STEP))


def _served(latch: Latch) -> int:
    """From where the revisions of a new cluster go on a step higher, however old its backup is."""
    if not latch.given_up:
        return latch.last_revision
    return max(latch.last_revision, (latch.revision_steps - 1) * REVISION_STEP)


def next_steps(latch: Latch) -> int:
    """To how many steps revisions come when a cluster takes the place of this one."""
    times = len(latch.superseded)
    # Release 0.2 wrote none down, and took one more step each time.
    return max(latch.revision_steps, times * (times + 1) // 2) + 1


def note_steps(picture: Picture) -> Action | None:
    """Writes down how far revisions have come, in whole steps: when that is needed nobody may be left to tell."""
    leader, latch = picture.leader, picture.latch
    if leader is None or leader.node is None or leader.node.revision // REVISION_STEP <= latch.revision_steps:
        return None
    steps = leader.node.revision // REVISION_STEP
    return WriteLatch("NoteRevision", replace(latch, revision_steps=steps), f"revisions have come to step {steps}")


def awaited(picture: Picture) -> Wait | Stall | None:
    """A backup that is not there yet, or not any more: the cluster does not begin without it."""
    restore = source(picture)
    if restore is None or restore.location is not None:
        return None
    if restore.problem:
        return Stall("PreparationFailed", f"{restore.problem}: {_remedy(picture.latch)}")
    text = f"waiting for the RaftKVBackup {restore.backup} of this namespace to be there and completed"
    return Wait("Preparing", text)


def note_origin(picture: Picture) -> Action | None:
    """Writes down what the founder was made of, before its StatefulSet forgets it."""
    latch = picture.latch
    founder = next((m for m in picture.present if m.number == latch.founder), None)
    if (latch.phase != "Latched" and not latch.given_up) or latch.origin or founder is None or founder.pod is None:
        return None
    origin = founder.pod.preparation
    if not changes_disk(origin) or not founder.carries_identity:
        return None
    return WriteLatch("NoteOrigin", replace(latch, origin=origin), f"{founder.name} was made of {origin}", founder.name)


def first_settings(spec: ClusterSpec) -> Settings:
    """The settings that a cluster begins with."""
    return Settings(
        spec.replicas,
        spec.max_voters,
        spec.promote_after_milliseconds,
        finalize_after_seconds=spec.finalize_after_seconds,
    )


def bootstrap_request(identity: NodeIdentity, settings: Settings) -> str:
    """The ``BootstrapRequest`` of the administration protocol as JSON, where 64-bit numbers are texts."""
    return json.dumps(
        {
            "identity": {
                "cluster_id": str(identity.cluster_id),
                "member_id": str(identity.member_id),
                "number": identity.number,
                "disk_uuid": base64.b64encode(bytes.fromhex(identity.disk_uuid)).decode(),
                "name": identity.name,
                "peer_url": identity.peer_url,
                "client_urls": identity.client_urls,
            },
            "settings": {
                "replicas": settings.replicas,
                "max_voters": settings.max_voters,
                "promote_after_milliseconds": settings.promote_after_milliseconds,
                "finalize_after_seconds": settings.finalize_after_seconds,
            },
        },
        separators=(",", ":"),
    )
