"""Reads a mounted Secret in the format of the Service Binding specification, with one file for each key."""

from __future__ import annotations

from pathlib import Path

from raftkv_client.connections import Tls
from raftkv_client.errors import PermissionDenied


class Binding:
    """The endpoint, the TLS files and the credentials in the directory of a user's Secret."""

    def __init__(self, directory: str | Path) -> None:
        # The process may change its directory. Symbolic links stay unresolved, because Kubernetes replaces them.
        self._directory = Path(directory).absolute()
        self.uri, _, _ = map(self._read, ("uri", "username", "password"))
        paths = [self._directory / name for name in ("ca.crt", "tls.crt", "tls.key")]
        ca, cert, key = (path if path.exists() else None for path in paths)
        self.tls = None if self.uri.startswith("http://") else Tls(ca, cert, key)

    def credentials(self) -> tuple[str, str]:
        """Reads the current user and password. Raises PermissionDenied, as a failed login does, if that fails."""
        try:
            return self._read("username"), self._read("password")
        except ValueError as error:
            raise PermissionDenied(str(error), "UNAUTHENTICATED") from None

    def _read(self, name: str) -> str:
        path = self._directory / name
        try:
            # The operator sets a password with its byte order mark, and without its line end.
            if text := path.read_bytes().decode("utf-8" if name == "password" else "utf-8-sig").strip("\r\n"):
                return text
            problem = "is empty"
        except OSError as error:
            problem = f"cannot be read ({error.strerror})"
        except UnicodeDecodeError:  # Its message quotes a byte of the file.
            problem = "is not UTF-8 text"
        raise ValueError(f"the file {path} {problem}: mount a user's Secret, such as NAME-user-app, at {path.parent}")
