"""Reads password and token files, including those saved on Windows with a byte order mark (BOM) or CRLF."""

from __future__ import annotations

import codecs
import errno
from pathlib import Path
from typing import Final

MAX_BYTES: Final = 1 << 20


def read_password(path: Path) -> str:
    """Returns the file's text without a BOM and without trailing line breaks. Spaces belong to the password.

    Raises:
        OSError: the file cannot be read, is too large, or is not text.
    """
    try:
        return _read_utf8(path).decode().rstrip("\r\n")
    except UnicodeError:
        raise _not_text(path) from None


def read_token(path: Path) -> str:
    """Returns the file's text without a BOM and without surrounding whitespace. Raises like :func:`read_password`."""
    return read_password(path).strip()


def read_token_bytes(path: Path) -> bytes:
    """Like :func:`read_token`, for a token that is compared as bytes and therefore need not be valid UTF-8."""
    return _read_utf8(path).strip()


def _read_utf8(path: Path) -> bytes:
    with path.open("rb") as file:
        data = file.read(MAX_BYTES + 1)
    if len(data) > MAX_BYTES:
        raise OSError(errno.EFBIG, "the file is larger than 1 MiB; specify a password or token file", str(path))
    if not data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data.removeprefix(codecs.BOM_UTF8)
    try:
        return data.decode("utf-16").encode()  # Windows PowerShell's `>` writes UTF-16.
    except UnicodeError:
        raise _not_text(path) from None


def _not_text(path: Path) -> OSError:
    return OSError(errno.EILSEQ, "the file is not text; save it as UTF-8", str(path))
