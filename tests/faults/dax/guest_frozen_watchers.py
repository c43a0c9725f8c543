"""Runs in the guest: 500 watchers of a member in a cgroup v2 stop reading, while 6 MB are written.

The clients run outside that cgroup. The script prints the peaks, and fails if they reach the limit.
"""

from __future__ import annotations

import re
from contextlib import ExitStack
from pathlib import Path

from raftkv_node.pb import rpc_pb2_grpc

from tests.faults.dax.cluster import START_SECONDS
from tests.support.polling import wait_until
from tests.support.server import memory_loads as loads
from tests.support.server.processes import Cluster, NodeProcess, channel

LIMIT_BYTES = 160 << 20
WATCHERS = 500
WRITTEN_BYTES = 6_000_000
SAMPLES = 30
CGROUP = Path("/sys/fs/cgroup/member")


class CgroupMember(NodeProcess):
    """A member that starts in `CGROUP`."""

    def command_prefix(self) -> list[str]:
        return ["sh", "-c", f'echo $$ > {CGROUP}/cgroup.procs && exec "$@"', "sh"]


def statistics(name: str) -> dict[str, int]:
    return {key: int(value) for key, value in re.findall(r"(\w+) (\d+)", (CGROUP / name).read_text())}


def main() -> None:
    (CGROUP.parent / "cgroup.subtree_control").write_text("+memory")
    CGROUP.mkdir()
    (CGROUP / "memory.max").write_text(str(LIMIT_BYTES))
    (member,) = Cluster(Path("/run/disk"), 1, None, make=CgroupMember).members
    member.start()
    wait_until("a healthy member", member.healthy, START_SECONDS)
    assert member.metric("raftkv_memory_limit_bytes") == LIMIT_BYTES
    with ExitStack() as stack:
        for _ in range(WATCHERS):
            loads.freeze_watcher(stack, ("127.0.0.1", member.client_port), None, b"watched")
        kv, samples = rpc_pb2_grpc.KVStub(stack.enter_context(channel(member.endpoint))), []
        for _ in range(SAMPLES):
            loads.write_events(kv, b"watched", WRITTEN_BYTES // SAMPLES)
            samples.append(statistics("memory.stat"))
        socket_bytes, total_bytes = (
            max(one["sock"] for one in samples),
            max(one["sock"] + one["anon"] for one in samples),
        )
        resets = member.metric("raftkv_stalled_connections_reset_total")
        print(f"peaks: {socket_bytes >> 20} MiB in sockets, {total_bytes >> 20} MiB in all; {resets:.0f} resets")
        assert socket_bytes > 1 << 20, "the cgroup does not charge socket buffers"
        assert total_bytes < 0.95 * LIMIT_BYTES
        assert member.healthy() and not statistics("memory.events")["oom"]


if __name__ == "__main__":
    main()
