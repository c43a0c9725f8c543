"""The plugin's commands and their exit codes. Each command is an entry point in the group ``raftkv.commands``."""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Sequence

from raftkv_operator.api import constants
from raftkv_operator.kubectl import arguments

EXIT_FAILED = 1
EXIT_INTERRUPTED = 130


def status(words: Sequence[str]) -> int:
    """Runs ``kubectl raftkv status`` and returns the exit code."""
    return _run(arguments.status(), words)


def top(words: Sequence[str]) -> int:
    """Runs ``kubectl raftkv top`` and returns the exit code."""
    return _run(arguments.top(), words)


def backup(words: Sequence[str]) -> int:
    """Runs ``kubectl raftkv backup`` and returns the exit code."""
    return _run(arguments.backup(), words)


def hibernate(words: Sequence[str]) -> int:
    """Runs ``kubectl raftkv hibernate`` and returns the exit code."""
    return _run(arguments.hibernate(), words)


def wake(words: Sequence[str]) -> int:
    """Runs ``kubectl raftkv wake`` and returns the exit code."""
    return _run(arguments.wake(), words)


def restart(words: Sequence[str]) -> int:
    """Runs ``kubectl raftkv restart`` and returns the exit code."""
    return _run(arguments.restart(), words)


def move_leader(words: Sequence[str]) -> int:
    """Runs ``kubectl raftkv move-leader`` and returns the exit code."""
    return _run(arguments.move_leader(), words)


def leave_hosts(words: Sequence[str]) -> int:
    """Runs ``kubectl raftkv leave-hosts`` and returns the exit code."""
    return _run(arguments.leave_hosts(), words)


def replace(words: Sequence[str]) -> int:
    """Runs ``kubectl raftkv replace`` and returns the exit code."""
    return _run(arguments.replace(), words)


def certificates(words: Sequence[str]) -> int:
    """Runs ``kubectl raftkv certificates`` and returns the exit code."""
    return _run(arguments.certificates(), words)


def logs(words: Sequence[str]) -> int:
    """Runs ``kubectl raftkv logs`` and returns the exit code."""
    return _run(arguments.logs(), words)


def report(words: Sequence[str]) -> int:
    """Runs ``kubectl raftkv report`` and returns the exit code."""
    return _run(arguments.report(), words)


def _run(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    """Parses the arguments, runs the command and returns the exit code. The API client is imported after parsing."""
    try:
        options = parser.parse_args(words)
    except SystemExit as end:
        return constants.EXIT_USAGE if end.code else 0
    from raftkv_operator.kubectl import commands

    try:
        asyncio.run(commands.run(options))
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    except commands.FAILURES as error:
        print(f"{parser.prog}: {error}", file=sys.stderr)
        return EXIT_FAILED
    return 0
