"""Formats the tables that commands print."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from tabulate import tabulate


def format_table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Formats a table with left-aligned text columns and right-aligned numeric columns."""
    cells = list(rows)
    sides = ["right" if any(row[at][:1].isdigit() for row in cells) else "left" for at in range(len(head))]
    return tabulate(cells, head, "plain", colalign=sides, disable_numparse=True, preserve_whitespace=True)
