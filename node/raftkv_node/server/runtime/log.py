"""The process logger, which writes one line per event as text or JSON. Only slow requests are logged.

A slow destination never blocks the caller (see `output`).
"""

from __future__ import annotations

import contextlib
import json
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from typing import Any, TextIO

from raftkv_node.server.runtime.output import Output

_LEVELS = {"debug": 0, "info": 1, "warn": 2, "error": 3}


class Logger:
    """Writes events with their fields: ``time LEVEL event key=value ...`` or one JSON object."""

    def __init__(
        self,
        level: str = "info",
        log_format: str = "text",
        stream: TextIO | None = None,
        clock: Callable[[], float] = time.time,
        copies: Sequence[TextIO] = (),
    ) -> None:
        """`stream` defaults to standard error. Each of `copies` receives the same lines."""
        self._threshold = _LEVELS[level]
        self._json = log_format == "json"
        self._streams = (sys.stderr if stream is None else stream, *copies)
        self._clock = clock
        self._background_lock = threading.RLock()
        """Not taken for the main thread's events, because a signal handler may log while it holds an output's lock."""
        self._is_background_muted = False
        buffers = [getattr(destination, "buffer", None) for destination in self._streams]
        self._outputs = [destination for destination in buffers if isinstance(destination, Output)]
        for output in self._outputs:
            output.drop_notice = lambda lines: self._line(
                "warn", "log lines were dropped: the output was blocked", {"lines": lines}
            )

    @property
    def dropped_lines(self) -> int:
        """Number of lines that were dropped because their destination did not accept them in time."""
        return sum(output.dropped_lines for output in self._outputs)

    @contextlib.contextmanager
    def muting_background_on_failure(self) -> Iterator[None]:
        """Discards the events of all threads but the main thread once the block has raised an exception.

        The process then exits or restarts. The reason must be its last line, which the operator reports.
        """
        try:
            yield
        except BaseException:
            with self._background_lock:
                self._is_background_muted = True
            raise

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
        if threading.current_thread() is threading.main_thread():
            self._write_line(line)
            return
        with self._background_lock:
            if not self._is_background_muted:
                self._write_line(line)

    def _write_line(self, line: str) -> None:
        for stream in self._streams:
            # A failed write must not stop the node. The cause can be a closed pipe, a full disk, or a signal handler
            # that logs in the middle of another line ("reentrant call").
            with contextlib.suppress(OSError, RuntimeError):
                stream.write(line)
                stream.flush()

    def _line(self, level: str, event: str, fields: dict[str, Any]) -> str:
        now = timestamp(self._clock())
        if self._json:
            return json.dumps({"time": now, "level": level, "event": event, **fields}, default=str)
        pairs = "".join(f" {name}={_format_value(value)}" for name, value in fields.items())
        return f"{now} {level.upper():5} {event}{pairs}"


def timestamp(unix_time: float) -> str:
    """Formats a time as in RFC 3339, in UTC and with milliseconds."""
    return datetime.fromtimestamp(unix_time, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _format_value(value: Any) -> str:
    text = str(value)
    plain = text and text.isprintable() and not any(character in text for character in ' "=')
    return text if plain else json.dumps(text)


def member(identifier: int) -> str:
    """Formats a member ID or a cluster ID in hexadecimal, as etcd does."""
    return f"{identifier:x}"
