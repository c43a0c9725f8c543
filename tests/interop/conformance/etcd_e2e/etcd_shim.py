"""Stands in for the `etcd` binary in etcd's end-to-end tests: `etcd_shim.py RAFTKV ETCD ARGUMENT ...`.

It passes every flag on unchanged, and hands the subcommands that are not a server to the real etcd.
"""

from __future__ import annotations

import os
import sys


def main() -> None:
    raftkv, etcd, *arguments = sys.argv[1:]
    if arguments[:1] in (["grpc-proxy"], ["gateway"]):
        os.execv(etcd, [etcd, *arguments])
    os.execv(raftkv, [raftkv, "node", *arguments])


if __name__ == "__main__":
    main()
