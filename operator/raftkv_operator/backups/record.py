"""Annotations that tie a ``RaftKVBackup`` to its file. Pure.

Velero and ``kubectl get -o yaml | kubectl apply`` re-create an object with a new uid and no status, but keep its
annotations. The file name contains the uid of the object that took the backup. A recorded file with another uid, or a
recorded result, therefore means that the backup must be verified and never taken again.

Anyone who can edit the object can write these annotations. They can only select a file of the same name in the same
location, and never influence which image or service account a pod runs with.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final, Self

from raftkv_operator.api import constants, last_backup
from raftkv_operator.api.objects import backup_status
from raftkv_operator.api.types import Object
from raftkv_operator.backups.objects import ANNOTATION_DUE, ANNOTATION_REQUESTED
from raftkv_operator.observe.timestamps import parse_time

ANNOTATION_FILE: Final = f"{constants.GROUP}/file"
"""Base name of the file. It is written before the first pod saves to that name."""
ANNOTATION_RESULT: Final = f"{constants.GROUP}/result"
"""JSON with the file and the ``_RESULT_FIELDS`` of the completed status."""
LABEL_VELERO_RESTORE: Final = "velero.io/restore-name"

_RESULT_FIELDS: Final[Mapping[str, type]] = {
    "revision": int,
    "sizeBytes": int,
    "hash": int,
    "clusterID": str,
    "completedAt": str,
    "possiblyIncomplete": bool,
    "disputed": bool,
}
_MAX_CREATION_DELAY: Final = timedelta(minutes=10)
"""Allowed time between a schedule's request and the creation of the object, including clock skew."""


@dataclass(frozen=True, slots=True)
class Record:
    """The file of a backup, and what is known about its contents."""

    file: str
    own: bool
    """Whether the file name has this object's uid."""
    result: Mapping[str, Any] | None = None
    """None until a file is known to have been saved. Empty for a file that was found by its name."""

    @classmethod
    def read(cls, raw: Object) -> Self:
        """Reads the record. Annotations copied from a backup with another name are ignored."""
        meta, annotations = raw["metadata"], _annotations(raw)
        own = f"{meta['name']}.{meta['uid'][:8]}.db"
        known = (
            str(backup_status(raw).get("place", "")).rpartition("/")[2],
            annotations.get(ANNOTATION_FILE, ""),
        )
        file = next((name_in_record for name_in_record in known if belongs_to(meta["name"], name_in_record)), own)
        try:
            stored = json.loads(annotations.get(ANNOTATION_RESULT, ""))
        except ValueError:
            stored = None
        if not isinstance(stored, dict) or stored.get("file") != file:
            return cls(file, file == own)
        result = {name: stored[name] for name, kind in _RESULT_FIELDS.items() if isinstance(stored.get(name), kind)}
        return cls(file, file == own, result)

    @property
    def taken(self) -> bool:
        """Whether the backup was already taken, or attempted by an earlier object."""
        return not self.own or self.result is not None


def pattern(name: str) -> str:
    """Returns a glob that matches the files of all backups with this name."""
    return f"{name}.{'[0-9a-f]' * 8}.db"


def belongs_to(name: str, file: str) -> bool:
    """Returns whether a base name matches ``pattern(name)``."""
    return re.fullmatch(rf"{re.escape(name)}\.[0-9a-f]{{8}}\.db", file) is not None


def missing_annotations(raw: Object) -> dict[str, str]:
    """Returns the annotations that the object should have and lacks.

    Backups taken by 0.2.0 get theirs from the status.
    """
    record, status = Record.read(raw), backup_status(raw)
    wanted = {ANNOTATION_FILE: record.file}
    if status.get("phase") == "Completed":
        result = {name: status.get(name) for name in _RESULT_FIELDS if status.get(name) is not None}
        wanted[ANNOTATION_RESULT] = json.dumps({"file": record.file, **result}, sort_keys=True)
    elif restored_without_record(raw):
        return {}  # the file has to be found first
    return {key: value for key, value in wanted.items() if _annotations(raw).get(key) != value}


def adopting(file: str) -> dict[str, str]:
    """Returns the annotations that make a backup verify a file that was found by its name."""
    return {ANNOTATION_FILE: file, ANNOTATION_RESULT: json.dumps({"file": file})}


def restored_without_record(raw: Object) -> bool:
    """Returns whether the object is evidently a copy of an earlier one that had no record.

    An example is an object restored from a Velero backup of release 0.2.0.
    """
    meta, annotations = raw["metadata"], _annotations(raw)
    if ANNOTATION_FILE in annotations:
        return False
    requested = parse_time(annotations.get(ANNOTATION_REQUESTED) or annotations.get(ANNOTATION_DUE))
    created = parse_time(meta.get("creationTimestamp"))
    late = requested is not None and created is not None and created - requested > _MAX_CREATION_DELAY
    # 0.2.0 recorded only the due time, so a missed run that it made up for is late too. A copy has no status.
    begun = "runsAs" in backup_status(raw)
    return (late and not begun) or LABEL_VELERO_RESTORE in (meta.get("labels") or {})


def created_by_operator(raw: Object) -> bool:
    """Returns whether a schedule or an in-place restore requested the backup. Such a request never comes from Git."""
    return ANNOTATION_DUE in _annotations(raw) or last_backup.LABEL in (raw["metadata"].get("labels") or {})


def _annotations(raw: Object) -> Mapping[str, str]:
    return raw["metadata"].get("annotations") or {}
