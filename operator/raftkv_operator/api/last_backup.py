"""The final ``RaftKVBackup`` that the operator creates before a restore in place (``spec.recovery.backTo``).

The backup is found by its label, so the operator stores no reference to it. There can be several, because clients may
write after a backup is taken. They are numbered in sequence. The backup's pod first opens the restore source, so that
an unusable source is reported while the cluster still serves clients.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Self

from raftkv_operator.api import constants
from raftkv_operator.api.crd_status import (
    BackupStatus,
)
from raftkv_operator.api.location import TO_BOTH, TO_KEY, TO_RECIPIENTS, BackupLocation, scheduled_encryption
from raftkv_operator.api.objects import Object
from raftkv_operator.api.restore import Restore

LABEL: Final = f"{constants.GROUP}/last-of"
"""Label of a final backup: the ID of the cluster that it was taken from."""
OPENS: Final = f"{constants.GROUP}/opens"
"""Annotation of a final backup: the restore source that its pod opens first, as encoded by ``goal``."""
OPENED: Final = f"{constants.GROUP}/opened"
"""Annotation that replaces ``OPENS`` if an earlier backup's pod has already opened the restore source. The check is
skipped because client writes are blocked until this backup completes."""


@dataclass(frozen=True, slots=True)
class LastBackup:
    """Observed state of one final backup."""

    name: str
    number: int
    to: BackupLocation
    phase: str = ""
    message: str = ""
    revision: int = 0
    """The highest revision that the backup contains."""
    created_at: str = ""
    goal: str = ""
    """The restore source for which the backup was taken, as encoded by the function ``goal``."""
    total: int = 1
    """Number of final backups that exist for this cluster ID."""
    completed_at: str = ""
    before: Self | None = None
    """The previous final backup, if it still exists."""

    @property
    def done(self) -> bool:
        """Whether the backup has been written and verified by opening it."""
        return self.phase == "Completed"

    @property
    def failed(self) -> bool:
        """Whether the backup has failed and is no longer retried."""
        return self.phase == "Failed"

    @classmethod
    def newest(cls, backups: Iterable[Object]) -> Self | None:
        """Returns the highest-numbered of a cluster's final backups, ignoring those that are being deleted.

        Returns None if there is none.
        """
        found = [cls._read(raw) for raw in backups if "deletionTimestamp" not in raw["metadata"]]
        if not found:
            return None
        *before, newest = sorted(found, key=lambda backup: backup.number)
        return replace(newest, total=len(found), before=before[-1] if before else None)

    @classmethod
    def _read(cls, raw: Object) -> Self:
        name = raw["metadata"]["name"]
        status: BackupStatus = raw.get("status") or {}
        annotations = raw["metadata"].get("annotations") or {}
        number = name.rpartition("-")[2]
        return cls(
            name=name,
            number=int(number) if number.isdigit() else 0,
            to=BackupLocation.parse(raw["spec"]["to"]),
            phase=status.get("phase", ""),
            message=status.get("message", ""),
            revision=int(status.get("revision", 0)),
            created_at=raw["metadata"].get("creationTimestamp", ""),
            goal=annotations.get(OPENS) or annotations.get(OPENED) or "",
            completed_at=status.get("completedAt", ""),
        )


def name_of(cluster: str, cluster_id: str, number: int) -> str:
    """Returns the name of a final backup. It fits in a label value even with the longest cluster name."""
    return f"{cluster}-last-{cluster_id[:8]}-{number}"


def goal(back_to: Restore) -> str:
    """Encodes a restore source as JSON: its path within the final backup's storage, its point and its keys' Secret."""
    path = back_to.location.path if back_to.location is not None else ""
    keys = back_to.location.key_secret_name if back_to.location is not None else ""
    known = {"path": path, "at": back_to.at, "revision": back_to.revision, "keys": keys}
    return json.dumps({name: value for name, value in known.items() if value})


def opens(backup: Object) -> Restore | None:
    """Returns the restore source that a backup's pod must open first, or None without the ``OPENS`` annotation.

    Raises ``ValueError``, ``KeyError``, ``TypeError`` or ``AttributeError`` if the annotation is malformed, which means
    that the operator did not write it.
    """
    text = (backup["metadata"].get("annotations") or {}).get(OPENS)
    if text is None:
        return None
    source = json.loads(text)
    # The source is opened only with the keys that the restore will have, which may be fewer than the backup's.
    to = BackupLocation.parse(backup["spec"]["to"])
    place = replace(to, path=source.get("path", ""), key_secret_name=source.get("keys", ""))
    return Restore.read({**source, "from": place.to_spec()})


def encrypted_like_schedules(to: BackupLocation, cluster: str, schedules: Iterable[Object]) -> BackupLocation:
    """Returns ``to`` with the keys of one of the cluster's schedules, unless it has its own.

    The restore source may predate the encryption, and the final backup must not be plaintext for that reason. If the
    restore has a private key, the final backup's pod needs it to open the source, and also encrypts to it.
    """
    encryption = scheduled_encryption(cluster, schedules, to.key_secret_name)
    mode = encryption.get("encryptTo", TO_KEY)
    mode = TO_BOTH if to.key_secret_name and mode == TO_RECIPIENTS else mode
    return replace(to, key_secret_name=encryption.get("secretName", ""), encrypt_to=mode)


def manifest(
    cluster: Mapping[str, Any], cluster_id: str, number: int, to: BackupLocation, annotations: Mapping[str, str]
) -> Object:
    """Builds the ``RaftKVBackup`` object. ``cluster`` is the metadata of the ``RaftKVCluster``.

    The object has no owner reference, so it outlives the cluster.
    """
    return {
        "apiVersion": constants.API_VERSION,
        "kind": "RaftKVBackup",
        "metadata": {
            "name": name_of(cluster["name"], cluster_id, number),
            "namespace": cluster["namespace"],
            "labels": {LABEL: cluster_id, constants.LABEL_CLUSTER: cluster["name"]},
            "annotations": dict(annotations),
        },
        "spec": {"cluster": cluster["name"], "to": to.to_spec()},
    }
