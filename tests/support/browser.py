"""Drives a headless Chromium through its debugging protocol to open pages, run scripts, click and take screenshots."""

from __future__ import annotations

import asyncio
import base64
import itertools
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp

PROGRAM = shutil.which("chromium")
START_SECONDS = 60.0


class Tab:
    """One page of the browser."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self._numbers = itertools.count(1)

    async def _do(self, method: str, **parameters: Any) -> dict[str, Any]:
        number = next(self._numbers)
        await self._socket.send_json({"id": number, "method": method, "params": parameters})
        while True:
            answer = await self._socket.receive_json(timeout=START_SECONDS)
            if answer.get("id") == number:
                assert "error" not in answer, answer["error"]
                return answer["result"]

    async def open(self, address: str) -> None:
        """Navigates to a URL."""
        await self._do("Page.navigate", url=address)

    async def ask(self, expression: str) -> Any:
        """Evaluates a JavaScript expression in the page and returns its value."""
        result = await self._do("Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in result, result["exceptionDetails"]
        return result["result"].get("value")

    async def until(self, expression: str, seconds: float) -> None:
        """Waits until an expression is true."""
        async with asyncio.timeout(seconds):
            while not await self.ask(f"Boolean({expression})"):
                await asyncio.sleep(0.1)

    async def click(self, selector: str, seconds: float) -> None:
        """Waits for an element, and clicks it in the same evaluation, so that the page cannot remove it in between."""
        await self.until(f"(found => found && (found.click(), true))(document.querySelector({selector!r}))", seconds)

    async def screenshot(self, path: Path) -> None:
        """Saves a screenshot as a PNG."""
        path.write_bytes(base64.b64decode((await self._do("Page.captureScreenshot"))["data"]))


@asynccontextmanager
async def browser(folder: Path, width: int = 1000, height: int = 760) -> AsyncIterator[Tab]:
    """A fresh browser with one page."""
    assert PROGRAM is not None, "chromium is not installed (make packages)"
    arguments = ("--headless=new", "--no-sandbox", "--disable-gpu", "--remote-debugging-port=0", "--hide-scrollbars")
    process = await asyncio.create_subprocess_exec(
        *(PROGRAM, *arguments, f"--user-data-dir={folder}", f"--window-size={width},{height}", "about:blank"),
        stderr=asyncio.subprocess.DEVNULL,
    )
    try:
        told = folder / "DevToolsActivePort"
        async with asyncio.timeout(START_SECONDS):
            while not told.exists() or "\n" not in told.read_text():
                await asyncio.sleep(0.1)
        port = told.read_text().splitlines()[0]
        async with aiohttp.ClientSession() as session:
            async with session.get(f"http://127.0.0.1:{port}/json/list") as answer:
                pages = [target for target in await answer.json() if target["type"] == "page"]
            async with session.ws_connect(pages[0]["webSocketDebuggerUrl"], max_msg_size=1 << 26) as socket:
                yield Tab(socket)
    finally:
        process.terminate()
        await process.wait()
