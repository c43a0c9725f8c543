"""Runs a kubeconfig's exec credential plugin.

The runner of the ``kubernetes`` package hides the plugin's standard error, where a login prints its device code.
"""

from __future__ import annotations

import asyncio
import codecs
import json
import os
import sys
from collections.abc import Mapping, Sequence
from typing import Any, Final

_QUOTED_CHARACTERS: Final = 1000
_READ_BYTES: Final = 4096


async def run_plugin(arguments: Sequence[str], environment: Mapping[str, str], api_version: str) -> dict[str, Any]:
    """Returns the status of the plugin's ExecCredential. Raises ``ValueError`` or ``OSError``."""
    request = {"apiVersion": api_version, "kind": "ExecCredential", "spec": {"interactive": os.isatty(0)}}
    process = await asyncio.create_subprocess_exec(
        *arguments,
        env={**environment, "KUBERNETES_EXEC_INFO": json.dumps(request)},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    assert process.stdout is not None and process.stderr is not None
    try:
        output, errors, code = await asyncio.gather(process.stdout.read(), _forward(process.stderr), process.wait())
    finally:
        if process.returncode is None:
            process.kill()
    if code:
        raise ValueError(f"it exited with code {code}. {errors}".rstrip(". \n"))
    match json.loads(output):
        case {"apiVersion": version, "status": dict(status)} if version == api_version:
            return status
    raise ValueError(f"its output is not an ExecCredential of {api_version}")


async def _forward(stream: asyncio.StreamReader) -> str:
    """Copies a stream to standard error as it arrives, and returns its end."""
    decoder, end = codecs.getincrementaldecoder("utf-8")(errors="replace"), ""
    while chunk := await stream.read(_READ_BYTES):
        text = decoder.decode(chunk)
        print(text, end="", file=sys.stderr, flush=True)
        end = (end + text)[-_QUOTED_CHARACTERS:]
    return end
