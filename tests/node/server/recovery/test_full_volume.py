"""A volume that a member's own data has filled: it starts again, and whoever has written too much can delete."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.server.lifecycle import EXIT_FAILED

from tests.support.server.processes import NodeProcess, channel, free_ports, wait_until
from tests.support.server.startup_errors import _read_only_mounts
from tests.support.values import incompressible

VOLUME_BYTES = 96 << 20
VALUE_BYTES = 400_000
PAUSE_SECONDS = 0.04
"""Between puts. What the backend has not committed yet needs its room twice, in the log and there: so it keeps up."""
MOUNTS_VOLUME = 'mount -t tmpfs -o size="$1" tmpfs "$0" && mkdir "$0/ring" && echo ready && exec cat'


class Boxed(NodeProcess):
    """A member whose data folder is a small volume, which only its own name space has."""

    keeper: int = 0

    def command(self) -> list[str]:
        inside = ["nsenter", f"--target={self.keeper}", "--user", "--mount", "--preserve-credentials"]
        return [*inside, *super().command()]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Boxed]:
    made = Boxed("n1", tmp_path / "n1", *free_ports(2))
    volume = made.data_dir
    volume.mkdir(parents=True)
    outside = ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", MOUNTS_VOLUME, str(volume)]
    with subprocess.Popen(
        [*outside, str(VOLUME_BYTES)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as keeper:
        assert keeper.stdout is not None and keeper.stdin is not None
        assert keeper.stdout.readline() == "ready\n"
        made.keeper = keeper.pid
        made.arguments = [
            *("--initial-cluster", f"n1={made.peer_url}", "--minimum-durability", "process"),
            *("--log-retention-bytes", "32Mi", "--data-dir", str(volume / "data")),
        ]
        yield made
        if made.running:
            made.kill()
        keeper.stdin.close()


@pytest.mark.skipif(not _read_only_mounts(), reason="this user may not mount, not even in a name space of its own")
@pytest.mark.parametrize("mode", ["disk", "ring beside it"])
def test_d14_a_member_that_filled_its_volume_starts_again(node: Boxed, mode: str) -> None:
    """It refused for want of room, beside segments that nobody needed any more."""
    if mode != "disk":
        node.arguments += ["--adr-path", str(node.data_dir / "ring"), "--adr-size", "8Mi"]
    node.start()
    wait_until("healthy member", node.healthy)
    written = 0
    with channel(node.endpoint) as connection:
        stub = rpc_pb2_grpc.KVStub(connection)
        with pytest.raises(grpc.RpcError):
            while True:
                put = rpc_pb2.PutRequest(key=b"k%06d" % written, value=os.urandom(VALUE_BYTES))
                stub.Put(put, timeout=20)
                written += 1
                time.sleep(PAUSE_SECONDS)
    # A backend without space stops the member. If the log runs out of space first, the member waits instead.
    wait_until("exit or alarm", lambda: not node.running or "ALARM NOSPACE" in node.get("/health")[1])
    if node.running:
        node.kill()
    else:
        assert node.wait() == EXIT_FAILED, node.log_text()[-2000:]
    node.start()
    wait_until("healthy member", node.healthy)
    everything = {"key": b"k", "range_end": b"l"}
    with channel(node.endpoint) as connection:
        stub = rpc_pb2_grpc.KVStub(connection)
        count = stub.Range(rpc_pb2.RangeRequest(**everything, count_only=True), timeout=20).count
        assert count in (written, written + 1), "all that was acknowledged, and perhaps what was under way"
        assert stub.DeleteRange(rpc_pb2.DeleteRangeRequest(**everything), timeout=20).deleted == count
    assert node.stop() == 0, node.log_text()[-2000:]


@pytest.mark.skipif(not _read_only_mounts(), reason="this user may not mount, not even in a name space of its own")
def test_health_fails_while_a_full_volume_blocks_the_log(node: Boxed) -> None:
    """Only the log is on the volume, because a backend that cannot commit stops the member."""
    node.arguments += ["--data-dir", str(node.folder / "elsewhere"), "--wal-dir", str(node.data_dir / "wal")]
    node.start()
    wait_until("healthy member", node.healthy)
    filler = Path(f"/proc/{node.keeper}/root{node.data_dir}/filler")
    with channel(node.endpoint) as connection:
        stub = rpc_pb2_grpc.KVStub(connection)
        stub.Put(rpc_pb2.PutRequest(key=b"k"), timeout=20)
        with pytest.raises(OSError, match="No space"):
            filler.write_bytes(bytes(VOLUME_BYTES))
        blocked = stub.Put.future(rpc_pb2.PutRequest(key=b"k", value=incompressible(1 << 20)), timeout=60)
        wait_until("failed health check", lambda: "ALARM NOSPACE" in node.get("/health")[1])
        assert node.get("/health?exclude=NOSPACE&serializable=true")[0] == 200
        filler.unlink()
        wait_until("healthy member", node.healthy)
        blocked.cancel()
