"""Runs `raftkv` with functions that raise an exception on demand. The product itself has no hook for that.

Usage: faulty_member.py DIRECTORY FUNCTION,... ARGUMENTS. If DIRECTORY has an empty file with a function's name, the
next call deletes that file and raises. If the file has a text, every call whose arguments contain that text raises.
"""

from __future__ import annotations

import pkgutil
import sys
from contextlib import suppress
from pathlib import Path

from raftkv_node import launcher

MESSAGE = "injected bug"


class InjectedBug(Exception):
    """A type that no handler can expect."""


def _inject(directory: Path, target: str) -> None:
    """`target` is `module:function` or `module:Class.method`, with a module relative to `raftkv_node`."""
    owner_name, _, name = target.replace(":", ".").rpartition(".")
    owner = pkgutil.resolve_name(f"raftkv_node.{owner_name}")
    original = getattr(owner, name)

    def faulty(*arguments, **named):
        with suppress(FileNotFoundError):
            poison = (directory / target).read_text()
            if not poison:
                (directory / target).unlink()
                raise InjectedBug(MESSAGE)
            if poison in repr([getattr(argument, "payloads", argument) for argument in arguments]):
                raise InjectedBug(poison)
        return original(*arguments, **named)

    setattr(owner, name, faulty)


if __name__ == "__main__":
    armed = Path(sys.argv.pop(1))
    for one in sys.argv.pop(1).split(","):
        _inject(armed, one)
    sys.exit(launcher.main())
