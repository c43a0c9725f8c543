"""Builds and runs a steady load from etcd's Go client, which counts failed requests. `main.go` lists its flags."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from tools import golang

_SOURCES = Path(__file__).parent
_EXIT_SECONDS = 120


@dataclass
class Report:
    """The result of a steady load."""

    succeeded: dict[str, int] = field(default_factory=dict)
    """Successful requests by kind: put, read or login. The checks of the watch and the lock each count once."""
    errors: dict[str, int] = field(default_factory=dict)
    """Failed requests by "KIND: ERROR"."""
    longest_gap_seconds: float = 0.0
    """The longest time in which no put was acknowledged."""
    slowest_seconds: float = 0.0
    """The duration of the slowest request, which may have failed."""
    seconds: float = 0.0
    """The duration of the load."""

    def read(self, output: str) -> None:
        """Sets the fields from the client's output."""
        vars(self).update(json.loads(output.splitlines()[-1]))


def binary() -> Path:
    """Returns the client, and compiles it if its source has changed. Raises `PackageUnavailable`."""
    return golang.binary("steady-client", {path.name: path.read_text() for path in _SOURCES.glob("*.go")})


@contextmanager
def steady_load(endpoints: str, *flags: str, linger_seconds: float = 0.0) -> Iterator[Report]:
    """Runs the client during the block, and for up to `linger_seconds` more. The report is filled in afterwards."""
    command, report = [str(binary()), f"-endpoints={endpoints}", *flags], Report()
    # Without a buffer, reading the first line cannot consume a part of the report.
    with subprocess.Popen(command, stdout=subprocess.PIPE, bufsize=0) as process:
        try:
            assert process.stdout is not None and process.stdout.readline() == b"ready\n", "the client did not start"
            yield report
            with suppress(subprocess.TimeoutExpired):
                process.wait(linger_seconds)
            process.terminate()
            report.read(process.communicate(timeout=_EXIT_SECONDS)[0].decode())
        finally:
            process.kill()
