"""Log lines: one event, one line, as text or as JSON. Nothing on the way of a request is logged.

Where lines go nobody is held up by them: `output` sees to that.
"""

from __future__ import annotations

import contextlib
import json
import sys
import time
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Any, TextIO

from raftkv_node.server.process.output import Output

_LEVELS = {"debug": 0, "info": 1, "warn": 2, "error": 3}


class Logger:
    """Writes events with their fields: ``time LEVEL event key=value ...`` or one JSON object."""

    def __init__(
        self,
        level: str = "info",
        form: str = "text",
        stream: TextIO | None = None,
        clock: Callable[[], float] = time.time,
        copies: Sequence[TextIO] = (),
    ) -> None:
        """`stream` defaults to standard error. Each of `copies` receives the same lines."""
        self._threshold = _LEVELS[level]
        self._json = form == "json"
        self._streams = (sys.stderr if stream is None else stream, *copies)
        self._clock = clock
        beneath = [getattr(one, "buffer", None) for one in self._streams]
        self._outputs = [one for one in beneath if isinstance(one, Output)]
        for output in self._outputs:
            output.told = lambda lines: self._line("warn", "log lines were dropped: nobody read them", {"lines": lines})

    @property
    def dropped_lines(self) -> int:
        """Lines that nobody could read in time."""
        return sum(output.dropped_lines for output in self._outputs)

    def debug(self, event: str, **fields: Any) -> None:
        self._write("debug", event, fields)

    def info(self, event: str, **fields: Any) -> None:
        self._write("info", event, fields)

    def warn(self, event: str, **fields: Any) -> None:
        self._write("warn", event, fields)

    def error(self, event: str, **fields: Any) -> None:
        self._write("error", event, fields)

    def _write(self, level: str, event: str, fields: dict[str, Any]) -> None:
        if _LEVELS[level] < self._threshold:
            return
        line = self._line(level, event, fields) + "\n"
        for stream in self._streams:
            # nobody reads the log any more (a closed pipe, a full disk), or a signal's handler writes in the middle of
            # a line ("reentrant call"): that must not stop the node
            with contextlib.suppress(OSError, RuntimeError):
                stream.write(line)
                stream.flush()

    def _line(self, level: str, event: str, fields: dict[str, Any]) -> str:
        moment = datetime.fromtimestamp(self._clock(), UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        if self._json:
            return json.dumps({"time": moment, "level": level, "event": event, **fields}, default=str)
        words = "".join(f" {name}={_word(value)}" for name, value in fields.items())
        return f"{moment} {level.upper():5} {event}{words}"


def _word(value: Any) -> str:
    text = str(value)
    plain = text and text.isprintable() and not any(character in text for character in ' "=')
    return text if plain else json.dumps(text)


def member(identifier: int) -> str:
    """A member's or cluster's id as etcd writes it."""
    return f"{identifier:x}"
