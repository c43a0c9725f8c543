"""The dashboard's load generator, with a checker that counts acknowledged writes that were lost.

Each key has a single writer, which writes increasing numbers. A linearizable read must therefore return at least the
number that was acknowledged before the read started. If a write's outcome is unknown, its key is abandoned, because the
write could still be applied and overwrite a newer number.
"""

from __future__ import annotations

import asyncio
import base64
import itertools
import time
from collections import deque
from dataclasses import dataclass, field
from typing import Any

import aiohttp

from raftkv_playground.page.credentials import USER, Credentials

PREFIX = b"/playground/"
WRITERS = 8
KEYS_PER_WRITER = 50
PAUSE_SECONDS = 0.03
CHECK_SECONDS = 1.0
REQUEST_TIMEOUT_SECONDS = 3.0
LATENCY_SAMPLES = 2000
"""Number of most recent writes whose latency is retained."""
_LOGIN_REQUIRED = (
    "etcdserver: user name is empty",
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
)
"""A call that fails with one of these errors had no effect."""


def _text(raw: bytes) -> str:
    return base64.b64encode(raw).decode()


@dataclass
class Load:
    """Writes to one cluster between ``start`` and ``stop``. Its address and credentials may change."""

    cluster: str
    """The uid of the RaftKVCluster."""
    acknowledged: int = 0
    lost: int = 0
    checked: int = 0
    """Number of completed verifications of all keys."""
    _session: aiohttp.ClientSession = field(init=False)
    _address: str = ""
    _credentials: Credentials | None = None
    _token: str = ""
    _latest: dict[bytes, int] = field(default_factory=dict)
    _missing: set[tuple[bytes, int]] = field(default_factory=set)
    _latencies: deque[tuple[float, float]] = field(default_factory=lambda: deque(maxlen=LATENCY_SAMPLES))
    _tasks: list[asyncio.Task[None]] = field(default_factory=list)
    _names: itertools.count[int] = field(default_factory=itertools.count)
    _run: str = field(default_factory=lambda: f"{time.time():.0f}")

    def start(self, session: aiohttp.ClientSession, address: str, credentials: Credentials) -> None:
        """Sets how to connect, and starts the writers and the checker unless they are already running."""
        self._session, self._address = session, address
        if credentials != self._credentials:  # Connections are reused only with the same TLS context.
            self._credentials = credentials
        if not self._tasks:
            self._tasks = [asyncio.create_task(self._write()) for _ in range(WRITERS)]
            self._tasks.append(asyncio.create_task(self._check()))

    async def stop(self) -> None:
        """Stops the writers and the checker."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._tasks.clear()

    def to_json(self) -> dict[str, Any]:
        """Returns the statistics for the dashboard. Latencies are in milliseconds and cover the last second."""
        since = time.monotonic() - 1
        latest = sorted(latency for at, latency in self._latencies if at >= since)
        return {
            "acknowledged": self.acknowledged,
            "lost": self.lost,
            "checked": self.checked,
            "rate": len(latest),
            "p50": latest[len(latest) // 2] * 1000 if latest else None,
            "p99": latest[len(latest) * 99 // 100] * 1000 if latest else None,
        }

    async def _post(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Returns the JSON gateway's response. After an error or a timeout, it lacks the key ``header``."""
        assert self._credentials is not None
        tls = self._credentials.tls
        secure: dict[str, Any] = {"ssl": tls, "server_hostname": self._credentials.host} if tls else {}
        url = f"{'https' if tls else 'http'}://{self._address}/v3/{path}"
        headers = {"Authorization": self._token} if self._token else {}
        try:
            async with self._session.post(url, json=body, headers=headers, **secure) as response:
                return dict(await response.json())
        except (aiohttp.ClientError, TimeoutError, ValueError):
            return {}

    async def _call(self, call: str, body: dict[str, Any]) -> dict[str, Any] | None:
        """Calls a KV method, and logs in if the member requires it. Returns None after an error or a timeout."""
        assert self._credentials is not None
        found = await self._post(f"kv/{call}", body)
        if found.get("message") in _LOGIN_REQUIRED:
            login = await self._post("auth/authenticate", {"name": USER, "password": self._credentials.password})
            self._token = login.get("token", "")
            found = await self._post(f"kv/{call}", body)
        return found if "header" in found else None

    def _new_key(self) -> bytes:
        return PREFIX + f"{self._run}/{next(self._names)}".encode()

    async def _write(self) -> None:
        keys = [self._new_key() for _ in range(KEYS_PER_WRITER)]
        for number in itertools.count(1):
            at = number % KEYS_PER_WRITER
            begin = time.monotonic()
            if await self._call("put", {"key": _text(keys[at]), "value": _text(b"%d" % number)}) is None:
                self._latest.pop(keys[at], None)
                keys[at] = self._new_key()
            else:
                self.acknowledged += 1
                self._latest[keys[at]] = number
                self._latencies.append((time.monotonic(), time.monotonic() - begin))
            await asyncio.sleep(PAUSE_SECONDS)

    async def _check(self) -> None:
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            before = dict(self._latest)
            found = await self._call("range", {"key": _text(PREFIX), "range_end": _text(PREFIX[:-1] + b"0")})
            if found is None:
                continue
            values = {base64.b64decode(kv["key"]): int(base64.b64decode(kv["value"])) for kv in found.get("kvs", ())}
            self._missing.update((key, number) for key, number in before.items() if values.get(key, 0) < number)
            self.lost = len(self._missing)
            self.checked += 1
