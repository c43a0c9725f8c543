"""The argument parsers of ``raftkv follow``. Help and completion import no command code."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Final

from raftkv_node.remote import flags
from raftkv_node.util.listen import listen_address

CLOSED_SECONDS: Final = 360.0
"""Default for how long every endpoint must be closed: longer than a kubelet's longest restart delay of five minutes."""
_DESCRIPTION = """Replicates a running etcd or RaftKV cluster (the source) into an empty RaftKV cluster, and keeps it up
to date. Every key keeps its revisions, version and lease. The command can safely be stopped and restarted. Until the
cutover, the replica cluster serves reads and rejects writes."""


def parser() -> argparse.ArgumentParser:
    """Returns the argument parser of `raftkv follow`."""
    command = argparse.ArgumentParser(prog="raftkv follow", description=_DESCRIPTION)
    command.add_argument("--source", default=(), metavar="URLS", help="endpoints of the cluster to follow")
    command.add_argument("--endpoints", required=True, metavar="URLS", help="endpoints of the replica cluster")
    for prefix, cluster in (("source-", "the source"), ("", "the replica cluster")):
        flags.add_credentials(command, prefix, cluster)
    flags.add_admin_token(command)
    command.add_argument(
        "--password-only",
        action="append",
        default=[],
        metavar="USER",
        help="a user whom no client certificate identifies in the replica cluster; can be repeated",
    )
    command.add_argument(
        "--buffer",
        type=Path,
        metavar="DIR",
        help="directory for the source's snapshot and for changes that are not yet applied",
    )
    command.add_argument(
        "--buffer-size",
        type=int,
        default=4096,
        metavar="MIB",
        help="maximum size of buffered changes; further changes wait at the source (default 4096)",
    )
    command.add_argument(
        "--rate",
        type=int,
        default=0,
        metavar="MIB",
        help="maximum MiB per second to read from the source (default 0: no limit)",
    )
    command.add_argument(
        "--cutover",
        action="store_true",
        help="block writes on the source, catch up, and open the replica cluster for writes",
    )
    command.add_argument(
        "--fence-seconds",
        type=float,
        default=60.0,
        metavar="S",
        help="with --cutover: cancel the cutover if writes are blocked for longer than this (default 60)",
    )
    command.add_argument(
        "--source-is-closed",
        action="store_true",
        help="with --cutover: confirm that no client can reach the source, and skip that check; with --promote: "
        "neither check nor fence the source, as a drill requires",
    )
    command.add_argument(
        "--closed-seconds",
        type=float,
        default=CLOSED_SECONDS,
        metavar="S",
        help="with --cutover: how long the stopped source must refuse connections before leases may expire "
        "(default 360)",
    )
    command.add_argument(
        "--promote",
        action="store_true",
        help="open the replica cluster for writes, unless --source still serves reads; raises the revision, and "
        "marks the earlier revisions as compacted",
    )
    command.add_argument("--listen", type=listen_address, metavar="HOST:PORT", help="address for /metrics")
    return command
