"""Kills all members of a cluster under load, twice, and checks every acknowledged write: ``kill_all [RAFTKV]``.

If another raftkv executable is given, it takes over the members' files after the first kill.
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.processes import RAFTKV, START_SECONDS, Cluster, NodeProcess, channel
from tests.support.writer import Writer

_WRITES_PER_ROUND = 200


class Member(NodeProcess):
    """A member whose executable can change between starts."""

    binary = RAFTKV

    def command(self) -> list[str]:
        return [self.binary, *super().command()[1:]]


def _write_and_kill(cluster: Cluster, prefix: str) -> dict[str, str]:
    with Writer(cluster.leader().endpoint, prefix) as writer:
        wait_until("acknowledged writes", lambda: writer.count() >= _WRITES_PER_ROUND)
        cluster.kill_all()
    return writer.history.acknowledged


def _stored(member: NodeProcess) -> dict[str, str]:
    with channel(member.endpoint) as connection:
        request = rpc_pb2.RangeRequest(key=b"/", range_end=b"0")
        response = rpc_pb2_grpc.KVStub(connection).Range(request, timeout=START_SECONDS, wait_for_ready=True)
    return {pair.key.decode(): pair.value.decode() for pair in response.kvs}


def check(cluster: Cluster, successor: str) -> int:
    """Returns the number of acknowledged writes, all of which every member has."""
    acknowledged: dict[str, str] = {}
    try:
        cluster.start()
        for member in cluster.members:
            member.binary = successor
        for prefix in ("/first/", "/second/"):
            acknowledged |= _write_and_kill(cluster, prefix)
            cluster.start()
            for member in cluster.members:
                assert acknowledged.items() <= _stored(member).items(), f"{member.name} lost an acknowledged write"
    finally:
        cluster.kill_all()
    return len(acknowledged)


def main(successor: str = RAFTKV) -> None:
    with tempfile.TemporaryDirectory() as disk, tempfile.TemporaryDirectory(dir="/dev/shm") as memory:
        for mode, log_buffers in (("disk", None), ("tmpfs", Path(memory))):
            count = check(Cluster(Path(disk, mode), 3, log_buffers, make=Member), successor)
            print(f"{mode}: all {count} acknowledged writes survived two kills of all members", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
