"""Backup locations: a directory on a volume, or S3-compatible storage. All custom resources use the same schema.

``path`` is a directory when backups are written, and a file or an archive when a backup is read. A location is passed
to ``raftkv`` as its PLACE argument plus the pod's environment variables, volumes and mounts. Arguments never contain
secret values. Secrets must be in the custom resource's namespace, because a pod cannot reference any others.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Self
from urllib.parse import urlencode

from raftkv_operator.api.objects import Object

VOLUME_DIR: Final = "/backups"
CA_DIR: Final = "/etc/raftkv/storage"
CA_KEY: Final = "ca.crt"
KEYS_DIR: Final = "/etc/raftkv/backup-keys"
KEYS_FILE: Final = "keys.txt"
RECIPIENTS_FILE: Final = "recipients.txt"
TO_KEY, TO_RECIPIENTS, TO_BOTH = "Key", "Recipients", "KeyAndRecipients"
"""The values of ``encryption.encryptTo``."""

MESSAGE_ONE_PLACE: Final = "exactly one of s3 and volume must be set"
MESSAGE_PATH: Final = "path must not contain '..'"


def scheduled_encryption(cluster: str, schedules: Iterable[Object], secret: str = "") -> Object:
    """Returns ``to.encryption`` of one of the cluster's schedules. Empty if none encrypts.

    If ``secret`` is set, the result always names that Secret, and only the schedules that use it count.
    """
    destinations = (item["spec"]["to"] for item in schedules if item["spec"]["cluster"] == cluster)
    found: list[Object] = [item["encryption"] for item in destinations if "encryption" in item]
    matching = (item for item in found if secret in ("", item["secretName"]))
    return min(matching, key=lambda item: item["secretName"], default={"secretName": secret} if secret else {})


@dataclass(frozen=True, slots=True)
class BackupLocation:
    """A backup location. Exactly one of ``claim_name`` and ``bucket`` is set."""

    claim_name: str = ""
    bucket: str = ""
    path: str = ""
    endpoint: str = ""
    region: str = ""
    style: str = ""
    secret_name: str = ""
    ca_secret_name: str = ""
    key_secret_name: str = ""
    """Name of the Secret with the age keys. If empty, files are not encrypted."""
    compress: bool = False
    encrypt_to: str = TO_KEY

    @classmethod
    def parse(cls, group: Mapping[str, Any]) -> Self:
        """Parses a validated location. Raises ``ValueError`` or ``KeyError`` if it is invalid."""
        if ("s3" in group) == ("volume" in group):
            raise ValueError(MESSAGE_ONE_PLACE)
        fields: Mapping[str, Any] = group["volume"] if "volume" in group else group["s3"]
        path = fields.get("path", "")
        if ".." in path:
            raise ValueError(MESSAGE_PATH)
        common = cls(
            path=path,
            key_secret_name=group["encryption"]["secretName"] if "encryption" in group else "",
            encrypt_to=group.get("encryption", {}).get("encryptTo", TO_KEY),
            compress=bool(group.get("compress")),
        )
        if "volume" in group:
            return replace(common, claim_name=fields["claimName"])
        return replace(
            common,
            bucket=fields["bucket"],
            endpoint=fields.get("endpoint", ""),
            region=fields.get("region", ""),
            style=fields.get("style", ""),
            secret_name=fields.get("secretName", ""),
            ca_secret_name=fields.get("caSecretName", ""),
        )

    def to_spec(self) -> Object:
        """Returns the location as it appears in a spec. This is the inverse of ``parse``."""
        mode = {} if self.encrypt_to == TO_KEY else {"encryptTo": self.encrypt_to}
        return {
            **self._storage_spec(),
            **({"encryption": {"secretName": self.key_secret_name, **mode}} if self.key_secret_name else {}),
            **({"compress": True} if self.compress else {}),
        }

    def _storage_spec(self) -> Object:
        if self.claim_name:
            return {"volume": {"claimName": self.claim_name, **({"path": self.path} if self.path else {})}}
        known = {
            "bucket": self.bucket,
            "path": self.path,
            "endpoint": self.endpoint,
            "region": self.region,
            "style": self.style,
            "secretName": self.secret_name,
            "caSecretName": self.ca_secret_name,
        }
        return {"s3": {name: value for name, value in known.items() if value}}

    def beside(self, cluster: str) -> Self:
        """Returns the destination that puts a backup of ``cluster`` next to this file or archive."""
        directories = self.path.split("/")[:-1]
        if directories and directories[-1] == cluster:  # Backups are written to a subdirectory named after the cluster.
            directories.pop()
        return replace(self, path="/".join(directories))

    def shown(self, name: str = "") -> str:
        """Formats the location for messages, as ``s3://BUCKET/PATH/NAME`` or ``CLAIM:PATH/NAME``."""
        relative_path = "/".join(part for part in (self.path, name) if part)
        return f"{self.claim_name}:{relative_path}" if self.claim_name else f"s3://{self.bucket}/{relative_path}"

    def place(self, name: str = "") -> str:
        """Returns the PLACE argument for ``raftkv``: the location itself, or the file ``name`` in it.

        The pod must have the settings from ``env``, ``volumes`` and ``mounts``.
        """
        if self.claim_name:
            return "/".join(part for part in (VOLUME_DIR, self.path, name) if part)
        options = {
            "endpoint": self.endpoint,
            "region": self.region,
            "style": self.style,
            "ca": f"{CA_DIR}/{CA_KEY}" if self.ca_secret_name else "",
        }
        query = urlencode({option: value for option, value in options.items() if value}, safe=":/")
        return self.shown(name) + (f"?{query}" if query else "")

    def env(self) -> list[Object]:
        """Returns the container's environment variables with the S3 credentials, if the location names a Secret."""
        if not self.secret_name:
            return []

        def key(name: str, *, optional: bool = False) -> Object:
            reference = {"name": self.secret_name, "key": name, **({"optional": True} if optional else {})}
            return {"name": name, "valueFrom": {"secretKeyRef": reference}}

        return [
            key("AWS_ACCESS_KEY_ID"),
            key("AWS_SECRET_ACCESS_KEY"),
            key("AWS_SESSION_TOKEN", optional=True),
            # With explicit credentials, the instance metadata service must not be queried for others.
            {"name": "AWS_EC2_METADATA_DISABLED", "value": "true"},
        ]

    def volumes(self) -> list[Object]:
        """Returns the pod volumes that the location requires: the backup claim, or the S3 server's CA."""
        if self.claim_name:
            return [{"name": "backups", "persistentVolumeClaim": {"claimName": self.claim_name}}]
        if self.ca_secret_name:
            items = [{"key": CA_KEY, "path": CA_KEY}]
            return [{"name": "storage-ca", "secret": {"secretName": self.ca_secret_name, "items": items}}]
        return []

    def mounts(self, *, read_only: bool = False) -> list[Object]:
        """Returns the container's mounts for ``volumes``. ``read_only`` applies to the backup claim."""
        if self.claim_name:
            return [{"name": "backups", "mountPath": VOLUME_DIR, **({"readOnly": True} if read_only else {})}]
        if self.ca_secret_name:
            return [{"name": "storage-ca", "mountPath": CA_DIR, "readOnly": True}]
        return []

    def flags(self, *, writes: bool = False) -> list[str]:
        """Returns the flags for encryption and compression."""
        names = {KEYS_FILE: "--encryption-key-file", RECIPIENTS_FILE: "--recipients-file"}
        return [
            *(f"{names[file]}={KEYS_DIR}/{file}" for file in self._key_files(writes)),
            *(["--compress"] if self.compress and writes else []),
        ]

    def _key_files(self, writes: bool) -> list[str]:
        if not self.key_secret_name:
            return []
        files = {TO_KEY: [KEYS_FILE], TO_RECIPIENTS: [RECIPIENTS_FILE], TO_BOTH: [KEYS_FILE, RECIPIENTS_FILE]}
        return files[self.encrypt_to if writes else TO_KEY]

    def key_volumes(self, *, writes: bool = False, optional: bool = False) -> list[Object]:
        """Returns the pod volumes that ``flags`` requires. Pods that only list or delete files do not get the keys.

        With ``optional``, a pod starts without the keys, and its command reports that they are missing.
        """
        items = [{"key": file, "path": file} for file in self._key_files(writes)]
        secret = {"secretName": self.key_secret_name, "items": items, **({"optional": True} if optional else {})}
        return [{"name": "backup-keys", "secret": secret}] if self.key_secret_name else []

    def key_mounts(self) -> list[Object]:
        """Returns the container's mounts for ``key_volumes``."""
        return [{"name": "backup-keys", "mountPath": KEYS_DIR, "readOnly": True}] if self.key_secret_name else []
