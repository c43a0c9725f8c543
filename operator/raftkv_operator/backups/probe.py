"""Queries an archiver for its progress over HTTP."""

from __future__ import annotations

import json
from typing import Final

import aiohttp

from raftkv_operator.backups.archiving import Progress
from raftkv_operator.observe.object_views import one_line
from raftkv_operator.observe.timestamps import parse_time

TIMEOUT_SECONDS: Final = 3.0
MAX_RESPONSE_BYTES: Final = 64 << 10


class ProbeError(Exception):
    """The archiver did not report its progress."""


async def probe(host: str, port: int) -> Progress:
    """Returns the progress of the archiver at an IP address. Raises ``ProbeError`` if it cannot be read."""
    url = f"http://[{host}]:{port}/status" if ":" in host else f"http://{host}:{port}/status"
    try:
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=TIMEOUT_SECONDS)) as session,
            session.get(url, allow_redirects=False, raise_for_status=True) as response,
        ):
            body = b""
            while chunk := await response.content.read(MAX_RESPONSE_BYTES - len(body)):
                body += chunk
    except (aiohttp.ClientError, TimeoutError) as error:
        raise ProbeError(f"GET {url}: {str(error) or 'timed out'}") from error
    try:
        return _from_json(body.decode())
    except (ArithmeticError, AttributeError, KeyError, TypeError, ValueError) as error:
        raise ProbeError(f"GET {url}: the response is not an archiver's status") from error


def _from_json(text: str) -> Progress:
    status = json.loads(text)
    drill = status.get("drill") or {}
    success, error = drill.get("last_success") or {}, status.get("error")
    return Progress(
        revision=int(status["revision"]),
        age_seconds=float(status["age_seconds"]) if status["restorable"] else None,
        error=one_line(f"{error['of']}: {error['message']}") if error else "",
        drill_time=parse_time(success.get("time")),
        drill_revision=int(success.get("revision", 0)),
        drill_error=one_line((drill.get("last_failure") or {}).get("message", "")),
    )
