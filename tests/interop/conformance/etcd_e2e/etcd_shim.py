"""Stands in for the `etcd` binary in etcd's end-to-end tests: `etcd_shim.py RAFTKV ETCD ARGUMENT ...`.

It passes every flag on unchanged. It prints the log line for which the tests wait once the member reports that it is
ready, and it hands the subcommands that are not a server to the real etcd.
"""

from __future__ import annotations

import os
import socket
import sys

READY_LINE = "ready to serve client requests"


def announce_readiness(notifications: socket.socket, member: int) -> None:
    notifications.settimeout(0.1)
    while os.getppid() == member:
        try:
            if b"READY=1" in notifications.recv(4096):
                print(READY_LINE, flush=True)
                return
        except TimeoutError:
            continue


def main() -> None:
    raftkv, etcd, *arguments = sys.argv[1:]
    if arguments[:1] in (["grpc-proxy"], ["gateway"]):
        os.execv(etcd, [etcd, *arguments])
    member = os.getpid()
    notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notifications.bind(f"\0etcd-shim-{member}")
    if os.fork() == 0:
        announce_readiness(notifications, member)
        os._exit(0)
    # The member keeps this process ID, because the tests send signals to it.
    os.execve(raftkv, [raftkv, "node", *arguments], {**os.environ, "NOTIFY_SOCKET": f"@etcd-shim-{member}"})


if __name__ == "__main__":
    main()
