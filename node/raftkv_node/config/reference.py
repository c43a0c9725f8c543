"""Renders the table of settings for ``raftkv node --help`` and ``docs/reference/flags.md``."""

from __future__ import annotations

from itertools import groupby
from shutil import get_terminal_size
from textwrap import fill

from raftkv_node.config.flag import Flag, Treatment
from raftkv_node.config.table import SETTINGS

_SECTIONS = {
    Treatment.IMPLEMENTED: ("Implemented", "meaning"),
    Treatment.IGNORED: ("Accepted without effect", "reason"),
    Treatment.REFUSED: ("Refused", "reason"),
}


def flags_help() -> str:
    """Returns the text of ``raftkv node --help``, wrapped to the terminal width."""
    columns = max(get_terminal_size().columns - 1, 30)

    def entry(heading: str, text: str) -> list[str]:
        return [f"  {heading}", fill(text, columns, initial_indent=" " * 8, subsequent_indent=" " * 8)]

    lines = ["usage: raftkv node [--check-config] [--FLAG VALUE ...]", ""]
    lines += entry("--check-config", "Print how each given setting is treated, and exit without starting.")
    for treatment, (title, _) in _SECTIONS.items():
        lines += ["", f"{title}:", ""]
        for flag in _rows(treatment):
            lines += entry(f"--{flag.name}" + (f" (default {flag.default})" if flag.default else ""), flag.help)
    return "\n".join(lines)


def flags_markdown() -> str:
    """Returns the Markdown tables for ``docs/reference/flags.md``. Adjacent flags with the same text share a row."""
    sections = []
    for treatment, (title, last_column) in _SECTIONS.items():
        has_defaults = treatment is Treatment.IMPLEMENTED
        heading = ["flag, variables and other key in the file", *["default"] * has_defaults, last_column]
        rows = [heading, ["---"] * len(heading)]
        for (default, text), flags in groupby(_rows(treatment), key=lambda flag: (flag.default, flag.help)):
            # The names share a column, because separate columns would push the description off the page.
            names = (_code(*(f"--{name}" for name in flag.names), *flag.variables, *flag.keys) for flag in flags)
            rows.append(["<br>".join(names), *[_code(default or "")] * has_defaults, text])
        sections.append("\n".join([f"## {title}", "", *(f"| {' | '.join(row)} |" for row in rows)]))
    return "\n\n".join(sections)


def _rows(treatment: Treatment) -> list[Flag]:
    return [flag for flag in SETTINGS if flag.treatment is treatment]


def _code(*words: str) -> str:
    return "<br>".join(f"`{word}`" for word in words if word)
