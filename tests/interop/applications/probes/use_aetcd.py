"""Uses aetcd, which has no TLS."""

import asyncio
import sys
from pathlib import Path

import aetcd

SECONDS = 10


async def check(client, value):
    revision = (await client.put(b"aetcd", value)).header.revision
    assert (await client.get(b"aetcd")).value == value
    assert (await client.watch_once(b"aetcd", timeout=SECONDS, start_revision=revision)).kv.value == value


async def main(secret):
    host, port, user, password = ((secret / key).read_text() for key in ("host", "port", "username", "password"))
    async with aetcd.Client(host, int(port), username=user, password=password) as client:
        while line := await asyncio.to_thread(sys.stdin.readline):
            try:
                await asyncio.wait_for(check(client, line.strip().encode()), SECONDS)
                print("ok", flush=True)
            except Exception as error:
                print(*repr(error).split(), flush=True)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1])))
