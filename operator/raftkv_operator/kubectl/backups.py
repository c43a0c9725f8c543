"""Builds a ``RaftKVBackup`` from command-line arguments, and describes backups. This module does no I/O."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Final
from urllib.parse import parse_qsl, urlsplit

from raftkv_operator.api.objects import backup_status
from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import BACKUPS, SCHEDULES

_OPTIONS: Final = ("endpoint", "region", "style")


class DestinationError(Exception):
    """The backup destination is missing or invalid."""


def place(text: str, secret: str | None) -> Object:
    """Parses ``CLAIM:PATH`` or ``s3://BUCKET/PATH?OPTION=VALUE&...`` into the backup's ``spec.to``."""
    if not text.startswith("s3://"):
        claim, _, path = text.partition(":")
        if secret or not claim or "/" in claim:
            raise DestinationError(f"--to: {text} is invalid. Use CLAIM:PATH without --secret, or s3://BUCKET/PATH")
        return {"volume": {"claimName": claim, **({"path": path.strip("/")} if path.strip("/") else {})}}
    parts = urlsplit(text)
    options: dict[str, str] = dict(parse_qsl(parts.query))
    unknown = sorted(options.keys() - set(_OPTIONS))
    if unknown or not parts.netloc:
        what = (
            f"has the unknown option {unknown[0]} (supported: {', '.join(_OPTIONS)})"
            if unknown
            else "has no bucket name"
        )
        raise DestinationError(f"--to: {text} {what}")
    within = {"path": parts.path.strip("/")} if parts.path.strip("/") else {}
    return {"s3": {"bucket": parts.netloc, **within, **options, **({"secretName": secret} if secret else {})}}


def of_schedules(cluster: str, schedules: Sequence[Object]) -> Object:
    """Returns the destination of the cluster's backup schedule. If there are several, the first by name is used."""
    found = sorted(
        (schedule for schedule in schedules if schedule["spec"]["cluster"] == cluster),
        key=lambda o: str(o["metadata"]["name"]),
    )
    if not found:
        raise DestinationError(f"{cluster} has no backup schedule to take the destination from. Specify one with --to")
    to: Object = found[0]["spec"]["to"]
    return to


def with_encryption(to: Object, encryption: Object) -> Object:
    """Returns the destination with these encryption settings, or unencrypted if they are empty."""
    plain = {field: value for field, value in to.items() if field != "encryption"}
    return {**plain, "encryption": encryption} if encryption else plain


def backup(cluster: str, to: Object, now: datetime, *, allow_incomplete: bool = False) -> Object:
    """Returns a ``RaftKVBackup`` manifest for the cluster, named after the cluster and the current time."""
    return {
        "apiVersion": BACKUPS.api_version,
        "kind": BACKUPS.kind,
        "metadata": {"name": f"{cluster}-{now:%Y%m%d-%H%M%S}"},
        "spec": {"cluster": cluster, "to": to, **({"allowIncomplete": True} if allow_incomplete else {})},
    }


def sentence(raw: Object) -> str:
    """Returns a one-line description of a backup's progress or result."""
    status = backup_status(raw)
    phase, message = (
        status.get("phase", "Pending"),
        status.get("message", "the operator has not processed the backup yet"),
    )
    if phase != "Completed" or "size" not in status:
        return f"{phase}: {message}"
    return f"{status['place']}: {status['size']}, at revision {status['revision']}, {message}"


def failures(cluster: str, namespace: str, schedules: Sequence[Object], backups: Sequence[Object]) -> list[str]:
    """Describes each of a cluster's schedules that is not ready, and its newest finished backup if that has failed."""

    def is_own(raw: Object) -> bool:
        return (raw["metadata"]["namespace"], raw["spec"]["cluster"]) == (namespace, cluster)

    found = [
        f"{SCHEDULES.kind} {schedule['metadata']['name']} is not ready: {condition.get('message', '')}"
        for schedule in filter(is_own, schedules)
        for condition in (schedule.get("status") or {}).get("conditions", ())
        if (condition["type"], condition["status"]) == ("Ready", "False")
    ]
    finished = (raw for raw in filter(is_own, backups) if backup_status(raw).get("phase") in ("Completed", "Failed"))
    newest = max(finished, key=lambda raw: str(raw["metadata"]["creationTimestamp"]), default=None)
    if newest is not None and backup_status(newest)["phase"] == "Failed":
        name, message = newest["metadata"]["name"], backup_status(newest).get("message", "")
        if not any(name in text and message in text for text in found):
            found.append(f"{BACKUPS.kind} {name} has failed: {message}")
    return found
