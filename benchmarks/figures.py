"""Saves the manual's figures."""

from __future__ import annotations

from pathlib import Path

import matplotlib
from matplotlib.figure import Figure


def save(figure: Figure, path: Path) -> None:
    """Writes an SVG file whose text is searchable. The same figure always yields the same file."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with matplotlib.rc_context({"svg.fonttype": "none", "svg.hashsalt": "raftkv"}):
        figure.savefig(path, metadata={"Date": None})
    print(path)
