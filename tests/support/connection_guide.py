"""The client examples of docs/connect.md, as printed."""

from __future__ import annotations

import re

from tests.support.manual import ROOT, code_example

_PAGE = "docs/connect.md"
BINDING = "/bindings/demo"
"""The directory at which the examples expect the user's Secret."""


def go_example() -> str:
    """Returns a program that defines `clientConfig`."""
    return code_example(_PAGE, "go", "func clientConfig(")


def grpcio_example() -> str:
    """Returns a script that defines `OPTIONS` and `Session`."""
    return code_example(_PAGE, "python", "OPTIONS = [")


def python_example() -> str:
    """Returns the short script that uses RaftKV's client."""
    return code_example(_PAGE, "python", "client.cache(")


def application_files() -> dict[str, str]:
    """Returns the sources of the example application's image, by file name."""
    return {
        "app.py": code_example(_PAGE, "python", "shop/heartbeat"),
        "Dockerfile": code_example(_PAGE, "dockerfile", "FROM"),
    }


def advised_ttl_seconds() -> int:
    """Returns the minimum lease TTL for those two clients."""
    (seconds,) = re.findall(r"use a TTL of at least (\d+) seconds", (ROOT / _PAGE).read_text())
    return int(seconds)
