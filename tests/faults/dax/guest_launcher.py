"""Runs `raftkv` commands inside the guest. It imports the code once and forks for each command.

A member's imports take about ten seconds under emulation, so all commands of a boot share them. Each line of standard
input is a command: the output file, then the arguments of `raftkv`, separated by tabs. Each command runs in its own
session. Its process ID, and later its exit code, are written to files next to its output.
"""

from __future__ import annotations

import os
import sys
import traceback
from pathlib import Path

# Preloaded, because each command would otherwise import these modules itself.
import raftkv_node.adr.commands
import raftkv_node.server.lifecycle  # noqa: F401
from raftkv_node.cli import main as run_command


def _command(output: str, arguments: list[str]) -> int:
    """Runs a command with its output redirected to `output`, and returns its exit code."""
    file = os.open(output, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
    for standard in (1, 2):
        os.dup2(file, standard)
    try:
        return run_command(arguments)
    except BaseException:
        traceback.print_exc()
        return 1
    finally:
        sys.stdout.flush()
        sys.stderr.flush()


def _start(output: str, arguments: list[str]) -> None:
    watcher = os.fork()
    if watcher:
        return
    os.setsid()
    command = os.fork()
    if command == 0:
        os._exit(_command(output, arguments))
    Path(output).with_suffix(".pid").write_text(f"{command}\n")
    _, status = os.waitpid(command, 0)
    part = Path(output).with_suffix(".code.part")
    part.write_text(f"{os.waitstatus_to_exitcode(status)}\n")
    part.rename(Path(output).with_suffix(".code"))
    os._exit(0)


for line in sys.stdin:
    command_output, *command_arguments = line.rstrip("\n").split("\t")
    _start(command_output, command_arguments)
