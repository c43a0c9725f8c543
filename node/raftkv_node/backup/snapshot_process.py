"""The subprocess in which a member converts its backend to a snapshot for a client.

It is started as `python -m raftkv_node.backup.snapshot_process BACKEND COMMITTED_INDEX [disputed]`. Its standard output
receives the snapshot's size as a decimal line, and then the snapshot. It runs at a reduced CPU priority, and is killed
when the member exits.
"""

from __future__ import annotations

import ctypes
import signal
import sys
from pathlib import Path

from raftkv_node.adr.errors import EXIT_CORRUPT
from raftkv_node.backup.etcd_file import open_snapshot
from raftkv_node.store.errors import StoreDamaged
from raftkv_node.util.threads import lower_priority

_PR_SET_PDEATHSIG = 1


def main() -> int:
    """Writes the snapshot and returns the exit code. On failure, prints the reason as one line on standard error."""
    lower_priority()
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    try:
        with open_snapshot(Path(sys.argv[1]), int(sys.argv[2]), "disputed" in sys.argv[3:]) as (size_bytes, pieces):
            sys.stdout.buffer.write(b"%d\n" % size_bytes)
            sys.stdout.buffer.writelines(pieces)
            sys.stdout.buffer.flush()
    except Exception as error:
        print(str(error) or repr(error), file=sys.stderr)
        return EXIT_CORRUPT if isinstance(error, StoreDamaged) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
