"""The entry point of the ``raftkv`` executable. It imports as little as possible before it blocks SIGTERM.

Importing a member's modules can take seconds. Without a handler, a SIGTERM in that time would kill the process, or be
discarded if the process is PID 1 of a container. A member whose log buffer is in memory would then lose that buffer
with its pod (D9). A blocked signal stays pending. `server.lifecycle` unblocks it once the medium is known.
"""

import signal
import sys


def main() -> int:
    """Runs the ``raftkv`` command and returns its exit code."""
    if sys.argv[1:2] == ["node"]:
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    from raftkv_node.cli import main as run_command

    return run_command()
