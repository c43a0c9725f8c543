"""The age keys with which backups are encrypted."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Any, Final

import pyrage

from raftkv_node.backup.parsers import FLAG
from raftkv_node.backup.storage import StorageError

MAX_FILE_BYTES: Final = 64 << 10


class WrongKey(StorageError):
    """A key is missing, invalid or does not match. This is no evidence of damage."""

    exit_code = 77


class KeyFile:
    """A file of age identities. The first encrypts, and all decrypt. Each use reads the file, so keys can rotate."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._lock = threading.Lock()
        self._piped: bytes | None = None
        """The content if the file is a pipe, such as a shell's `<(...)`, which can be read only once."""
        self._in_use = ""
        """The public key with which this process last encrypted."""

    def identities(self) -> list[Any]:
        """Returns at least one identity. Raises `WrongKey`, whose message never quotes the file."""
        if "AGE-SECRET-KEY-" in self.path.upper() or not self.path:
            raise WrongKey(f"{FLAG} requires the path of a key file; create one with age-keygen")
        try:
            data = self._read()
        except OSError as error:
            raise WrongKey(f"the key file {self.path} cannot be read: {error.strerror}") from error
        if len(data) > MAX_FILE_BYTES:
            raise WrongKey(f"the key file {self.path} exceeds {MAX_FILE_BYTES} bytes; use the output of age-keygen")
        found = []
        for number, line in enumerate(map(str.strip, data.decode("utf-8-sig", "replace").splitlines()), 1):
            try:
                if line and not line.startswith("#"):
                    found.append(pyrage.x25519.Identity.from_str(line))
            except pyrage.IdentityError:
                raise WrongKey(
                    f"line {number} of the key file {self.path} is not an X25519 private key; use the output of "
                    "age-keygen"
                ) from None
        if not found:
            raise WrongKey(f"the key file {self.path} holds no key; create one with age-keygen")
        return found

    def _read(self) -> bytes:
        with self._lock:
            if self._piped is not None:
                return self._piped
            with Path(self.path).open("rb") as file:
                data = file.read(MAX_FILE_BYTES + 1)
                self._piped = None if file.seekable() else data
            return data

    def recipient(self) -> Any:
        """Returns the public key for new files. Raises `WrongKey` if the key of the previous file has been removed."""
        recipients = [identity.to_public() for identity in self.identities()]
        if self._in_use and self._in_use not in map(str, recipients):
            raise WrongKey(
                f"the key file {self.path} no longer holds the key for {self._in_use}, which earlier files require; "
                "add it again after the new key"
            )
        self._in_use = str(recipients[0])
        return recipients[0]
