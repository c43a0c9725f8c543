"""Formats the tables that commands print."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any


def format_table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Formats a table with left-aligned text columns and right-aligned numeric columns."""
    lines: list[Any] = [head, *rows]
    widths = [max(len(line[at]) for line in lines) for at in range(len(head))]
    left = [not any(line[at][:1].isdigit() for line in lines[1:]) for at in range(len(head))]
    return "\n".join(
        "  ".join(
            text.ljust(width) if to_left else text.rjust(width)
            for text, width, to_left in zip(line, widths, left, strict=True)
        ).rstrip()
        for line in lines
    )
