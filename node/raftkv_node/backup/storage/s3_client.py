"""Builds the boto3 client for a bucket, and rebuilds it when a credentials or CA file changes.

Importing this module requires the `s3` extra.
"""

from __future__ import annotations

import base64
import hashlib
import os
import ssl
import threading
from pathlib import Path
from typing import Any, Final

import boto3
import botocore.session
from botocore.config import Config

from raftkv_node.util.secret_files import read_token

from .storage import StorageError

CREDENTIALS_DIR_VARIABLE: Final = "RAFTKV_S3_CREDENTIALS_DIR"
"""Names a directory with one file for each of `_CREDENTIAL_FILES`, for example a mounted Kubernetes Secret."""
_CREDENTIAL_FILES: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
_CHECKSUM_SETTINGS: Final = ("request_checksum_calculation", "response_checksum_validation")
_CONNECT_SECONDS: Final = 10
_READ_SECONDS: Final = 60
_DEFAULT_REGION: Final = "us-east-1"


class ClientSource:
    """Provides a client that uses the current contents of the credentials and CA files. Thread-safe."""

    def __init__(self, endpoint: str, region: str, profile: str, style: str, ca: str, attempts: int) -> None:
        self._endpoint, self._region, self._profile, self._style, self._ca = endpoint, region, profile, style, ca
        self._attempts = attempts
        self._lock = threading.Lock()
        self._client: Any = None
        self._versions: dict[Path, tuple[int, ...]] = {}
        """The version of each file that the client was built from."""

    def current(self) -> Any:
        """Returns the client. Raises `StorageError` or one of botocore's errors if the settings are unusable."""
        with self._lock:
            if self._client is None or any(_version(path) != known for path, known in self._versions.items()):
                self._build()
            return self._client

    def _build(self) -> None:
        core = botocore.session.Session(profile=self._profile or None)
        directory = os.environ.get(CREDENTIALS_DIR_VARIABLE)
        key_files = [Path(directory) / name for name in _CREDENTIAL_FILES] if directory else []
        shared_files = [
            Path(core.get_config_variable(variable)).expanduser() for variable in ("credentials_file", "config_file")
        ]
        # Versions are taken before the files are read, so that a change in between causes another rebuild.
        versions = {path: _version(path) for path in (*key_files, *shared_files)}
        ca = self._ca or _default_ca(core)
        if ca:
            versions[Path(ca)] = _version(Path(ca))
        session = boto3.Session(botocore_session=core, region_name=self._region or None)
        client = session.client(
            "s3",
            region_name=session.region_name or _DEFAULT_REGION,
            endpoint_url=self._endpoint or None,
            verify=ca,
            config=Config(
                connect_timeout=_CONNECT_SECONDS,
                read_timeout=_READ_SECONDS,
                retries={"mode": "standard", "total_max_attempts": self._attempts},
                s3={"addressing_style": self._style} if self._style != "auto" else None,
                **_checksum_defaults(core),
            ),
            **_read_keys(key_files),
        )
        if client.meta.config.request_checksum_calculation == "when_required":
            for operation in ("PutObject", "UploadPart"):
                client.meta.events.register(f"before-call.s3.{operation}", _add_content_md5)
        self._client, self._versions = client, versions


def _version(path: Path) -> tuple[int, ...]:
    """Returns a value that changes when the file is written, replaced, created or deleted."""
    try:
        found = path.stat()
    except OSError:
        return ()
    return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


def _read_keys(files: list[Path]) -> dict[str, str]:
    """Returns the client's credential arguments. Without files the result is empty, and boto3 searches as usual."""
    keys = {}
    for path in files:
        try:
            keys[path.name.lower()] = read_token(path)
        except FileNotFoundError:
            continue
        except OSError as error:
            raise StorageError(f"{path} cannot be read: {error.strerror}") from error
    for path in files[:2]:
        if keys and not keys.get(path.name.lower()):
            raise StorageError(f"{path} is missing or empty: {CREDENTIALS_DIR_VARIABLE} requires both keys")
    return keys


def _default_ca(core: Any) -> str | None:
    """Returns the configured CA bundle, else the system's. `None` selects certifi's, on a system without a bundle."""
    configured: str | None = core.get_config_variable("ca_bundle") or os.environ.get("REQUESTS_CA_BUNDLE")
    return configured or ssl.get_default_verify_paths().cafile


def _checksum_defaults(core: Any) -> dict[str, str]:
    """Turns off boto3's CRC checksums unless the user configured them. Many S3-compatible stores reject them."""
    profile = core.get_scoped_config()
    return {
        name: "when_required"
        for name in _CHECKSUM_SETTINGS
        if f"AWS_{name.upper()}" not in os.environ and name not in profile
    }


def _add_content_md5(params: dict[str, Any], **_event: Any) -> None:
    """Protects an upload with the checksum that every store accepts. Buckets with Object Lock require a checksum."""
    body, digest = params["body"], hashlib.md5(usedforsecurity=False)
    start = body.tell()
    while piece := body.read(1 << 20):
        digest.update(piece)
    body.seek(start)
    params["headers"]["Content-MD5"] = base64.b64encode(digest.digest()).decode()
