"""The age keys with which backups are encrypted."""

from __future__ import annotations

import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import pyrage

from raftkv_node.backup.parsers import FLAG, RECIPIENTS_FLAG
from raftkv_node.backup.storage.storage import StorageError

MAX_FILE_BYTES: Final = 64 << 10
MAX_RECIPIENTS: Final = 32
"""Each recipient adds 200 bytes to every file, and an archive has many small files."""


class WrongKey(StorageError):
    """A key is missing, invalid or does not match. This is no evidence of damage."""

    exit_code = 77


class _Lines:
    """A file with one key per line. Each use reads the file, so keys can rotate. No error quotes its content."""

    def __init__(self, path: str, flag: str, tool: str) -> None:
        self._path, self._flag, self._tool = path, flag, tool
        self._lock = threading.Lock()
        self._piped: bytes | None = None
        """The content if the file is a pipe, such as a shell's `<(...)`, which can be read only once."""

    def keys(self, parse: Callable[[str], Any], kind: str) -> list[Any]:
        """Returns at least one key. Raises `WrongKey`."""
        path, remedy = self._path, f"use the output of {self._tool}"
        if "AGE-SECRET-KEY-" in path.upper() or not path:
            raise WrongKey(f"{self._flag} requires the path of a key file; create one with {self._tool}")
        try:
            data = self._read()
        except OSError as error:
            raise WrongKey(f"the key file {path} cannot be read: {error.strerror}") from error
        if len(data) > MAX_FILE_BYTES:
            raise WrongKey(f"the key file {path} exceeds {MAX_FILE_BYTES} bytes; {remedy}")
        found = []
        for number, line in enumerate(map(str.strip, data.decode("utf-8-sig", "replace").splitlines()), 1):
            try:
                if line and not line.startswith("#"):
                    found.append(parse(line))
            except (pyrage.IdentityError, pyrage.RecipientError):
                if self._flag == FLAG and line.startswith("age1"):
                    remedy = f"public keys belong in {RECIPIENTS_FLAG}, or in a Secret's recipients.txt"
                raise WrongKey(f"line {number} of the key file {path} is not an X25519 {kind} key; {remedy}") from None
        if not found:
            raise WrongKey(f"the key file {path} holds no key; create one with {self._tool}")
        return found

    def _read(self) -> bytes:
        with self._lock:
            if self._piped is not None:
                return self._piped
            with Path(self._path).open("rb") as file:
                data = file.read(MAX_FILE_BYTES + 1)
                self._piped = None if file.seekable() else data
            return data


class KeyFile:
    """A file of age identities, a file of recipients, or both.

    Backups are encrypted to the first identity and to all recipients. All identities decrypt.
    """

    def __init__(self, path: str | None, recipients_path: str | None = None) -> None:
        self.path = path
        self._private = None if path is None else _Lines(path, FLAG, "age-keygen")
        self._public = None if recipients_path is None else _Lines(recipients_path, RECIPIENTS_FLAG, "age-keygen -y")
        self._in_use = ""
        """The public key of the identity with which this process last encrypted."""

    def identities(self) -> list[Any]:
        """Returns at least one identity. Raises `WrongKey`."""
        if self._private is None:
            raise WrongKey(f"this command reads its own files, which requires a private key; add {FLAG}")
        return self._private.keys(pyrage.x25519.Identity.from_str, "private")

    def recipients(self) -> list[Any]:
        """Returns the public keys for new files. Raises `WrongKey`."""
        own = [] if self._private is None else [self._own_recipient()]
        others = [] if self._public is None else self._public.keys(pyrage.x25519.Recipient.from_str, "public")
        if len(others) > MAX_RECIPIENTS:
            raise WrongKey(f"the file of {RECIPIENTS_FLAG} has more than {MAX_RECIPIENTS} keys; remove some")
        return [*own, *others]

    def _own_recipient(self) -> Any:
        """Returns the first identity's public key. Raises `WrongKey` if the previous file's key has been removed."""
        recipients = [identity.to_public() for identity in self.identities()]
        if self._in_use and self._in_use not in map(str, recipients):
            raise WrongKey(
                f"the key file {self.path} no longer holds the key for {self._in_use}, which earlier files require; "
                "add it again after the new key"
            )
        self._in_use = str(recipients[0])
        return recipients[0]
