"""The operator reads an archiver's progress over HTTP."""

from __future__ import annotations

import asyncio
import json
from datetime import UTC, datetime

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from raftkv_operator.backups.archiving import Progress
from raftkv_operator.backups.probe import MAX_RESPONSE_BYTES, ProbeError, probe


def _probe(body, status=200):
    async def handle(_request):
        return web.Response(text=body, status=status)

    async def run():
        async with RawTestServer(handle, host="127.0.0.1") as server:
            return await probe("127.0.0.1", server.port)

    return asyncio.run(run())


def test_the_archiver_status_response_is_parsed_into_progress_errors_and_restore_drill_results():
    drill = {"last_success": {"time": "2026-12-22T10:00:00Z", "revision": 5}, "last_failure": {"message": "differs"}}
    error = {"of": "storage", "message": "denied"}
    found = _probe(json.dumps({"restorable": True, "revision": 7, "age_seconds": 3, "error": error, "drill": drill}))
    assert found == Progress(7, 3.0, "storage: denied", datetime(2026, 12, 22, 10, tzinfo=UTC), 5, "differs")
    assert _probe(json.dumps({"restorable": False, "revision": 0, "age_seconds": None})) == Progress()


@pytest.mark.parametrize(
    ("body", "status"),
    [("", 200), ("{}", 200), ("<html>", 200), ("{" + " " * MAX_RESPONSE_BYTES + "}", 200), ("no upstream", 503)],
    ids=["empty", "no fields", "html", "too long", "proxy error"],
)
def test_an_unrecognized_archiver_response_is_an_error(body, status):
    with pytest.raises(ProbeError):
        _probe(body, status)
