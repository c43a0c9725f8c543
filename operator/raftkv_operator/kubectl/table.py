"""Terminal output: tables that fit the terminal width, wrapped lines and optional colours."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, Literal

Colour = Literal["", "good", "doubt", "bad", "title"]
_CODES: Final[dict[Colour, str]] = {"good": "32", "doubt": "33", "bad": "31", "title": "1"}
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]+")
_GAP: Final = "   "
_MIN_SCREEN_WIDTH: Final = 30


@dataclass(frozen=True, slots=True)
class Screen:
    """The width and colour support of the output. A width of 0 means unlimited line length, as for a file."""

    width: int = 0
    colours: bool = False

    def paint(self, text: str, colour: Colour) -> str:
        """Returns the text in the given colour, or unchanged if colours are disabled."""
        return f"\x1b[{_CODES[colour]}m{text}\x1b[0m" if colour and text and self.colours else text

    def wrap(self, text: str, indent: int = 0) -> list[str]:
        """Wraps text to the screen width, with a left indent. Words are never split, so that names can be copied."""
        available = max(self.width, _MIN_SCREEN_WIDTH) if self.width else len(text) + indent + 1
        left = " " * indent
        return textwrap.wrap(
            plain(text),
            available,
            initial_indent=left,
            subsequent_indent=left + "  " if left else "",
            break_on_hyphens=False,
            break_long_words=False,
        )


@dataclass(frozen=True, slots=True)
class Cell:
    """One cell of a table."""

    text: str
    colour: Colour = ""


@dataclass(frozen=True, slots=True)
class Column:
    """One column of a table.

    In a narrow terminal, columns that have a minimum width (``min_width``) are truncated first. After that, columns are
    dropped in order of ascending priority (``priority``).
    """

    title: str
    priority: int
    cells: Sequence[Cell]
    min_width: int = 0

    @property
    def width(self) -> int:
        """The length of the column's longest text, including its title."""
        return max(len(self.title), *(len(cell.text) for cell in self.cells))

    def cut(self, excess: int) -> Column:
        """Returns the column narrowed by up to `excess` characters. A column without ``min_width`` is not truncated."""
        available = max(self.min_width, len(self.title), self.width - excess)
        if not self.min_width or available >= self.width:
            return self
        cells = [Cell(f"{c.text[: available - 1]}…", c.colour) if len(c.text) > available else c for c in self.cells]
        return replace(self, cells=cells)


def plain(text: str) -> str:
    """Replaces control characters in untrusted text with spaces, so that the text cannot control the terminal."""
    return _CONTROL.sub(" ", text).strip()


def table(columns: Sequence[Column], screen: Screen) -> list[str]:
    """Returns the lines of a table. Empty columns are omitted, as are low-priority columns that do not fit."""
    shown = [column for column in columns if any(cell.text for cell in column.cells)]
    for index, column in enumerate(shown if screen.width else ()):
        shown[index] = column.cut(max(0, _width(shown) - screen.width))
    while screen.width and len(shown) > 1 and _width(shown) > screen.width:
        shown.remove(min(shown, key=lambda column: column.priority))
    if not shown:
        return []
    lines = [screen.paint(_GAP.join(column.title.ljust(column.width) for column in shown).rstrip(), "title")]
    for row in range(len(shown[0].cells)):
        lines.append(_GAP.join(_padded(column.cells[row], column.width, screen) for column in shown).rstrip())
    return lines


def _padded(cell: Cell, width: int, screen: Screen) -> str:
    text = cell.text or "-"
    return screen.paint(text, cell.colour) + " " * (width - len(text))


def _width(columns: Sequence[Column]) -> int:
    return sum(column.width for column in columns) + len(_GAP) * (len(columns) - 1)
