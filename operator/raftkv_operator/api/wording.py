"""Grammar for the status, Events and logs."""

from __future__ import annotations

import re


def sentence(text: str) -> str:
    """Capitalizes the first word, unless it is a name such as ``demo-2`` or ``spec.recovery``."""
    return text[0].upper() + text[1:] if re.match(r"[a-z]+(-[a-z]+)*([ ,:']|$)", text) else text


def count(number: int, noun: str) -> str:
    """Returns, for example, ``1 voter`` or ``3 voters``."""
    return f"{number} {noun}{'' if number == 1 else 's'}"
