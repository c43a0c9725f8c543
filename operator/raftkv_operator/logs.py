"""The operator's log format, which matches the members': one event per line, as text or as JSON with the same keys."""

from __future__ import annotations

import json
import logging
from datetime import UTC, datetime
from typing import Final

import kopf

LEVELS: Final = {"debug": logging.DEBUG, "info": logging.INFO, "warn": logging.WARNING, "error": logging.ERROR}
SPELLINGS: Final = {"warning": "warn", "plain": "text"}
"""Older values of the operator's logging flags, mapped to the values that ``raftkv node`` uses."""


class Lines(logging.Formatter):
    """Formats records as ``time LEVEL event``, or as JSON objects with the keys ``time``, ``level`` and ``event``.

    In JSON, a record with a traceback also has the key ``trace``.
    """

    def __init__(self, *, as_json: bool) -> None:
        super().__init__()
        self._json = as_json

    def format(self, record: logging.LogRecord) -> str:
        """Formats a record as one line. In text format, a traceback follows on additional lines."""
        moment = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        level = next((name for name, number in reversed(LEVELS.items()) if record.levelno >= number), "debug")
        event = " ".join(record.getMessage().splitlines())
        trace = self.formatException(record.exc_info) if record.exc_info else ""
        if self._json:
            return json.dumps({"time": moment, "level": level, "event": event, **({"trace": trace} if trace else {})})
        return f"{moment} {level.upper():5} {event}" + (f"\n{trace}" if trace else "")


def configure(level: str, form: str) -> None:
    """Sets the log level and format for the whole process, including kopf's loggers."""
    level, form = SPELLINGS.get(level, level), SPELLINGS.get(form, form)
    kopf.configure(debug=level == "debug")
    root = logging.getLogger()
    root.setLevel(LEVELS[level])
    for handler in root.handlers:
        handler.setFormatter(Lines(as_json=form == "json"))
