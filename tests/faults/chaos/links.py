"""The network between members: a TCP proxy for each directed link, with per-direction cuts, delays and losses.

Each member resolves its peers through its own hosts file, which maps each peer to an address of the proxy. Member i
reaches member j at 127.2.i.j, and the proxy forwards to j's listen address, 127.1.0.j. The dialled address therefore
identifies both ends of every connection. No privileges are required. All links of a run use the same port number.

A rule applies to a direction, the bytes that i sends to j, regardless of which member opened the connection. A rule
can:

- cut the link. Bytes wait, as they would in kernel buffers, and arrive when the cut is healed.
- reset open connections and refuse new ones.
- delay bytes or limit their rate.
- simulate packet loss. As in TCP, a lost chunk arrives one retransmission later and blocks all chunks behind it.

Bytes are never corrupted, reordered or duplicated, because TCP would not deliver them that way.

The proxy is a separate process, so that the load's threads do not slow it down. It reads JSON lines from standard
input. ``{"member": i}`` opens the links from and to member i, and ``{"rules": [[i, j, {...}], ...]}`` sets rules. The
proxy replies with one line once a command has taken effect, and exits when its input is closed.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import subprocess
import sys
import threading
from dataclasses import asdict, dataclass

CHUNK_BYTES = 16 << 10
QUEUE_CHUNKS = 64
"""Maximum chunks in flight in one direction of a connection. Beyond that the sender blocks, as on a full socket."""
CUT_POLL_SECONDS = 0.02


@dataclass(frozen=True)
class Rule:
    """The faults that apply to one direction."""

    cut: bool = False
    reset: bool = False
    delay_ms: float = 0.0
    loss: float = 0.0
    """Share of chunks that arrive one retransmission later."""
    bytes_per_second: int = 0
    """0 means unlimited."""


RETRANSMISSION_SECONDS = 0.2
NO_FAULT = Rule()


def listen_host(member: int) -> str:
    return f"127.1.0.{member}"


def link_host(sender: int, receiver: int) -> str:
    return f"127.2.{sender}.{receiver}"


class Proxy:
    """All links of a run."""

    def __init__(self, port: int, seed: int) -> None:
        self._port = port
        self._rng = random.Random(seed)
        self._members: list[int] = []
        self._rules: dict[tuple[int, int], Rule] = {}
        self._open: dict[tuple[int, int], set[asyncio.StreamWriter]] = {}
        self._servers: list[asyncio.Server] = []
        self._tasks: set[asyncio.Task[None]] = set()

    def rule(self, sender: int, receiver: int) -> Rule:
        return self._rules.get((sender, receiver), NO_FAULT)

    async def add(self, member: int) -> None:
        """Opens the links between a member and all others."""
        for other in self._members:
            for pair in ((member, other), (other, member)):
                await self._listen(*pair)
        self._members.append(member)

    async def _listen(self, sender: int, receiver: int) -> None:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await self._serve(sender, receiver, reader, writer)

        server = await asyncio.start_server(serve, link_host(sender, receiver), self._port, limit=CHUNK_BYTES)
        self._servers.append(server)

    def set_rule(self, sender: int, receiver: int, rule: Rule) -> None:
        """Sets the rule for one direction. A reset rule also aborts the open connections between the two members."""
        self._rules[sender, receiver] = rule
        if rule.reset:
            for pair in ((sender, receiver), (receiver, sender)):
                for writer in self._open.get(pair, set()):
                    writer.transport.abort()

    async def _serve(
        self, sender: int, receiver: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Serves one connection that ``sender`` has opened to ``receiver``."""
        if self.rule(sender, receiver).reset or self.rule(receiver, sender).reset:
            writer.transport.abort()
            return
        try:
            far_reader, far_writer = await asyncio.open_connection(listen_host(receiver), self._port, limit=CHUNK_BYTES)
        except OSError:
            writer.transport.abort()
            return
        ends = self._open.setdefault((sender, receiver), set())
        ends |= {writer, far_writer}
        pumps = [
            asyncio.create_task(self._pump(sender, receiver, reader, far_writer)),
            asyncio.create_task(self._pump(receiver, sender, far_reader, writer)),
        ]
        try:
            await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for pump in pumps:
                pump.cancel()
            await asyncio.gather(*pumps, return_exceptions=True)
            for end in (writer, far_writer):
                ends.discard(end)
                end.transport.abort()

    async def _pump(
        self, sender: int, receiver: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Forwards bytes in one direction until either end closes."""
        queue: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(QUEUE_CHUNKS)
        delivery = asyncio.create_task(self._deliver(sender, receiver, queue, writer))
        free_at = 0.0
        try:
            while data := await reader.read(CHUNK_BYTES):
                rule, now = self.rule(sender, receiver), asyncio.get_running_loop().time()
                due = now + rule.delay_ms / 1000
                if rule.loss and self._rng.random() < rule.loss:
                    due += RETRANSMISSION_SECONDS
                if rule.bytes_per_second:
                    free_at = max(free_at, now) + len(data) / rule.bytes_per_second
                    due = max(due, free_at)
                await queue.put((due, data))
        except OSError:
            pass
        finally:
            # Deliver the queued bytes before the connection closes, unless the link is cut.
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(queue.join(), 1.0)
            delivery.cancel()

    async def _deliver(
        self,
        sender: int,
        receiver: int,
        queue: asyncio.Queue[tuple[float, bytes]],
        writer: asyncio.StreamWriter,
    ) -> None:
        clock = asyncio.get_running_loop().time
        with contextlib.suppress(OSError):
            while True:
                due, data = await queue.get()
                if (wait := due - clock()) > 0:
                    await asyncio.sleep(wait)
                while self.rule(sender, receiver).cut:
                    await asyncio.sleep(CUT_POLL_SECONDS)
                writer.write(data)
                await writer.drain()
                queue.task_done()

    async def execute(self, line: str) -> None:
        """Executes one command line."""
        order = json.loads(line)
        if "member" in order:
            await self.add(order["member"])
        for sender, receiver, rule in order.get("rules", []):
            self.set_rule(sender, receiver, Rule(**rule))


async def serve(port: int, seed: int) -> None:
    """Executes commands from standard input until it is closed."""
    proxy = Proxy(port, seed)
    reader = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    while line := await reader.readline():
        await proxy.execute(line.decode())
        print("ok", flush=True)


class Links:
    """The driver's handle on the proxy: starts the process and sends it commands."""

    def __init__(self, port: int, seed: int) -> None:
        self._lock = threading.Lock()
        self._process = subprocess.Popen(
            [sys.executable, "-m", "tests.faults.chaos.links", str(port), str(seed)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            bufsize=1,
        )

    def _send_command(self, order: dict[str, object]) -> None:
        assert self._process.stdin is not None and self._process.stdout is not None
        with self._lock:
            self._process.stdin.write(json.dumps(order) + "\n")
            answer = self._process.stdout.readline()
        assert answer == "ok\n", f"the proxy of the links has ended: {answer!r}"

    def add(self, member: int) -> None:
        self._send_command({"member": member})

    def set(self, pairs: list[tuple[int, int]], rule: Rule) -> None:
        """Sets the same rule for several (sender, receiver) directions."""
        self._send_command({"rules": [[*pair, asdict(rule)] for pair in pairs]})

    def close(self) -> None:
        if self._process.stdin is not None:
            self._process.stdin.close()
        self._process.terminate()
        self._process.wait(10)


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1]), int(sys.argv[2])))
