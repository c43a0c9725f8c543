"""A typed view of the claim that holds a member's log buffer."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Self

from raftkv_operator.api import constants
from raftkv_operator.api.claims import SELECTED_NODE, missing_protection
from raftkv_operator.api.deletion_protection import is_disposable
from raftkv_operator.api.log_buffer import ClaimTemplate, claim_suffix, split_suffix
from raftkv_operator.api.types import Object


@dataclass(frozen=True, slots=True)
class BufferClaimView:
    """Observed state of a PersistentVolumeClaim that was created from ``logBuffer.source.volumeClaimTemplate``."""

    name: str
    uid: str
    number: int
    resource_version: str = ""
    issued_for: str = ""
    """UID of the custom resource that created the claim."""
    template: ClaimTemplate | None = None
    """The template that the claim was created from. None if its annotation was removed or changed."""
    volume: str = ""
    """Name of the PersistentVolume that the claim is bound to."""
    storage_class: str = ""
    placed_by_scheduler: bool = False
    """Whether the volume was provisioned for the host that the scheduler had selected (``WaitForFirstConsumer``)."""
    lost: bool = False
    """Whether the bound volume has been deleted."""
    drained: bool = False
    """Whether the claim is marked for deletion because its member has moved to another buffer."""
    deleting: bool = False
    missing_protection: Mapping[str, str] = field(default_factory=dict)
    """Annotations that the claim needs so that Argo CD does not prune it."""
    disposable: bool = False
    """Whether the claim's label permits the deletion of its namespace."""

    @property
    def suffix(self) -> str:
        """The ``LogBuffer.claim_suffix`` of the buffer on this claim."""
        return claim_suffix(self.name)

    @property
    def template_suffix(self) -> str:
        """The ``ClaimTemplate.suffix`` of the template that the claim was created from."""
        return split_suffix(self.suffix)[0]

    @property
    def moves(self) -> int:
        """How often the member had moved to another host, each time to a new claim, when it got this claim."""
        return split_suffix(self.suffix)[1]

    @classmethod
    def read(cls, raw: Object) -> Self | None:
        """Builds the view from a PersistentVolumeClaim object. Returns None if it is not a buffer claim."""
        meta = raw["metadata"]
        number = (meta.get("labels") or {}).get(constants.LABEL_BUFFER_OF, "")
        if not number.isdigit():
            return None
        annotations: Mapping[str, str] = meta.get("annotations") or {}
        template_suffix, _ = split_suffix(claim_suffix(meta["name"]))
        return cls(
            name=meta["name"],
            uid=meta["uid"],
            number=int(number),
            resource_version=meta.get("resourceVersion", ""),
            issued_for=annotations.get(constants.ANNOTATION_ISSUED_FOR, ""),
            template=ClaimTemplate.decode(
                annotations.get(constants.ANNOTATION_CLAIM_TEMPLATE, ""), template_suffix, raw.get("spec") or {}
            ),
            volume=(raw.get("spec") or {}).get("volumeName") or "",
            storage_class=(raw.get("spec") or {}).get("storageClassName") or "",
            placed_by_scheduler=SELECTED_NODE in annotations,
            lost=(raw.get("status") or {}).get("phase") == "Lost",
            drained=constants.ANNOTATION_DRAINED in annotations,
            deleting="deletionTimestamp" in meta,
            missing_protection=missing_protection(annotations),
            disposable=is_disposable(raw),
        )
