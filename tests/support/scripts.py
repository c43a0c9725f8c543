"""The first lines of the executable Python scripts that tests write."""

import sys


def shebang(options: str = "") -> str:
    """Returns lines that run a script with this interpreter. A plain ``#!`` line allows no space in its path."""
    return f"#!/bin/sh\n'''exec' \"{sys.executable}\" {options} \"$0\" \"$@\"\n'''"
