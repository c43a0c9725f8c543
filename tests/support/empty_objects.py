"""The manual's replacements for `FIELD: {}`, which server-side apply cannot always apply."""

from __future__ import annotations

import re
from typing import Any

import yaml

from tests.support.procedures import Procedure


def documented_forms() -> dict[str, dict[str, Any]]:
    """Returns the value that the manual gives instead of `{}`, by the name of the field."""
    text = Procedure("install.md", "### Remove the last entry of a field").text()
    return {
        name: yaml.safe_load(form)
        for name, form in re.findall(r"^\| `(\w+): \{\}`.* \| `\1: (.+)` \|$", text, re.MULTILINE)
    }
