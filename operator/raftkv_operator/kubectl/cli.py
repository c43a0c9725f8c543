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


def status(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv status`` and returns the exit code."""
    return _run(arguments.status(), argv)


def top(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv top`` and returns the exit code."""
    return _run(arguments.top(), argv)


def backup(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv backup`` and returns the exit code."""
    return _run(arguments.backup(), argv)


def hibernate(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv hibernate`` and returns the exit code."""
    return _run(arguments.hibernate(), argv)


def wake(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv wake`` and returns the exit code."""
    return _run(arguments.wake(), argv)


def restart(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv restart`` and returns the exit code."""
    return _run(arguments.restart(), argv)


def move_leader(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv move-leader`` and returns the exit code."""
    return _run(arguments.move_leader(), argv)


def leave_hosts(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv leave-hosts`` and returns the exit code."""
    return _run(arguments.leave_hosts(), argv)


def replace(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv replace`` and returns the exit code."""
    return _run(arguments.replace(), argv)


def certificates(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv certificates`` and returns the exit code."""
    return _run(arguments.certificates(), argv)


def logs(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv logs`` and returns the exit code."""
    return _run(arguments.logs(), argv)


def report(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv report`` and returns the exit code."""
    return _run(arguments.report(), argv)


def etcdctl_env(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv etcdctl-env`` and returns the exit code."""
    return _run(arguments.etcdctl_env(), argv)


def salvage_manifest(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv salvage-manifest`` and returns the exit code."""
    return _run(arguments.salvage_manifest(), argv)


def toolbox_manifest(argv: Sequence[str]) -> int:
    """Runs ``kubectl raftkv toolbox-manifest`` and returns the exit code."""
    return _run(arguments.toolbox_manifest(), argv)


def _run(parser: argparse.ArgumentParser, argv: Sequence[str]) -> int:
    """Parses the arguments, runs the command and returns the exit code. The API client is imported after parsing."""
    try:
        options = parser.parse_args(argv)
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
