"""The entry point of the ``raftkv`` executable. It imports as little as possible before it takes charge of SIGTERM.

Without a handler, SIGTERM kills a process, or is discarded if the process is PID 1 of a container. In both cases a
member would not drain its log buffer (D9). A blocked signal stays pending instead. The image's entry point therefore
blocks SIGTERM before Python starts, and `server.lifecycle` unblocks it once the member has a handler.
"""

import faulthandler
import os
import signal
import sys


def main() -> int:
    """Runs the ``raftkv`` command and returns its exit code."""
    if sys.argv[1:2] == ["node"]:
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    else:
        if os.getpid() == 1:  # Exit like any other process, until the command installs its own handler.
            signal.signal(signal.SIGTERM, lambda number, _frame: os._exit(128 + number))
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
        if sys.__stderr__ is not None:
            faulthandler.register(signal.SIGQUIT, sys.__stderr__, chain=True)
    from raftkv_node.cli import main as run_command
    from raftkv_node.util.signals import exit_if_interrupted

    try:
        code = run_command()
    except SystemExit as end:
        exit_if_interrupted(end.code if isinstance(end.code, int) else 1)
        raise
    exit_if_interrupted(code)
    return code
