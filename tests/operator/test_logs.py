"""The operator logs in the same format as the members."""

from __future__ import annotations

import io
import json
import logging
import sys

import pytest
from raftkv_node.server.runtime.log import Logger
from raftkv_operator.logs import Lines

LEVELS = [(logging.INFO, "info"), (logging.WARNING, "warn"), (logging.ERROR, "error")]


@pytest.mark.parametrize(
    ("level", "name"), [(logging.INFO, "info"), (logging.WARNING, "warn"), (logging.ERROR, "error")]
)
@pytest.mark.parametrize("form", ["text", "json"])
def test_operator_log_lines_have_the_same_format_as_member_log_lines(level: int, name: str, form: str) -> None:
    record = logging.LogRecord("x", level, "file", 1, "member %s is away", ("demo-1",), None)
    record.created = 1_700_000_000.25
    stream = io.StringIO()
    node = Logger("debug", form, stream, clock=lambda: record.created)
    getattr(node, name)("member demo-1 is away")
    assert Lines(as_json=form == "json").format(record) == stream.getvalue().strip()


def test_a_traceback_is_logged_in_the_same_json_line() -> None:
    try:
        raise ValueError("a mistake\nof two lines")
    except ValueError:
        record = logging.LogRecord("x", logging.ERROR, "file", 1, "a\nb", (), sys.exc_info())
    (line,) = Lines(as_json=True).format(record).splitlines()
    found = json.loads(line)
    assert found["event"] == "a b"
    assert "ValueError: a mistake" in found["trace"]
