"""Kills a restore at a chosen step."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path


def killed_at(step: int, folder: Path, run: Callable[[], object]) -> bool:
    """Runs a restore in a child process that exits before change number ``step`` to ``folder``.

    Returns whether the child was killed, rather than finishing first.
    """
    child = os.fork()
    if child == 0:
        left = iter(range(step))

        def look(event: str, arguments: tuple[object, ...]) -> None:
            changes = event in ("os.mkdir", "os.rename", "os.remove", "os.rmdir") or (
                event == "open" and isinstance(arguments[2], int) and arguments[2] & (os.O_CREAT | os.O_WRONLY)
            )
            if changes and str(folder) in str(arguments[0]) and next(left, None) is None:
                os._exit(9)

        sys.addaudithook(look)
        try:
            run()
        except BaseException:
            os._exit(1)
        os._exit(0)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code in (0, 9)
    return code == 9
