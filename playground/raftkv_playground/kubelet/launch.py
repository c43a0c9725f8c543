"""Launcher script for container processes: ``launch.py PARENT_PID -- ARGV...``.

It asks the kernel to kill this process when the kubelet exits, and then execs ARGV. It is a separate script because
running code between fork and exec is unsafe in a multithreaded process. It is started with ``-I -S``, so it takes only
a few milliseconds. The exit code is 127 if the command is not found, and 126 if it cannot be executed.
"""

import ctypes
import os
import signal
import sys


def main() -> None:
    parent, argv = int(sys.argv[1]), sys.argv[3:]
    ctypes.CDLL(None).prctl(1, signal.SIGKILL, 0, 0, 0)  # PR_SET_PDEATHSIG
    if os.getppid() != parent:
        os.kill(os.getpid(), signal.SIGKILL)
    # Ignored signals stay ignored across exec, so restore the defaults that the interpreter may have changed.
    for number in (signal.SIGPIPE, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(argv[0], argv, os.environ)
    except OSError as error:
        print(f"exec {argv[0]}: {error.strerror}", file=sys.stderr)
        sys.exit(127 if isinstance(error, FileNotFoundError) else 126)


if __name__ == "__main__":
    main()
