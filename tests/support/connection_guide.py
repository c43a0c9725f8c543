"""The client examples of docs/connect.md, as printed."""

from __future__ import annotations

import re

from tests.support.manual import ROOT, code_example

_PAGE = "docs/connect.md"
ENDPOINT = "demo:2379"
"""The endpoint in the examples."""


def go_example() -> str:
    """Returns a program that defines `clientConfig`."""
    return code_example(_PAGE, "go", "func clientConfig(")


def grpcio_example() -> str:
    """Returns a script that defines `OPTIONS`."""
    return code_example(_PAGE, "python", "OPTIONS = [")


def advised_ttl_seconds() -> int:
    """Returns the minimum lease TTL for those two clients."""
    (seconds,) = re.findall(r"use a TTL of at least (\d+) seconds", (ROOT / _PAGE).read_text())
    return int(seconds)
