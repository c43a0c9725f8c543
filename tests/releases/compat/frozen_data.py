"""Creates the data files that `make freeze-release` saves, using the release's own code.

There is one archive for each state in which a member can be found. It holds the data directory, the log buffer and, in
`expected.json`, the expected contents. All archives come from single-member clusters except the last, which comes from
a cluster of three. Keys and values are the same in every run, but IDs, secrets and times are not.
"""

from __future__ import annotations

import io
import json
import os
import shutil
import signal
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raftkv_node.adr.files import Files
from raftkv_node.adr.level import Level
from raftkv_node.adr.log import Log
from raftkv_node.adr.manifest import read_manifest
from raftkv_node.adr.open_state import Recovered
from raftkv_node.adr.options import Identity, LogOptions
from raftkv_node.adr.records import configuration, entry, hard_state, snapshot
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.store import commands
from raftkv_node.store.backend import install
from raftkv_node.store.backend.snapshot import SnapshotSink, SnapshotSource
from raftkv_node.store.store import Store

from tests.support.polling import wait_until
from tests.support.server.processes import Cluster, NodeProcess, channel, free_ports

HOST = "frozen"
"""The host name that the members are given."""
NEVER = ("--adr-drain-interval", "60s", "--adr-drain-size", "100Mi")
"""Flags that keep all written records in the log buffer."""
RING_DATA_OFFSET_BYTES, SEGMENT_HEADER_BYTES, RECORD_HEADER_BYTES = 8192, 256, 64
KEYS = 40


# -- contents ----------------------------------------------------------------------------------------------------------


def fill(endpoint: str, part: int) -> None:
    """Runs every kind of command, which creates history, deletions and a compaction."""
    with channel(endpoint) as connection:
        kv = rpc_pb2_grpc.KVStub(connection)
        for number in range(KEYS):
            key, value = b"key-%02d" % (number * 7 % KEYS), b"%d-%d " % (part, number) * (number + 1)
            kv.Put(rpc_pb2.PutRequest(key=key, value=value), timeout=20, wait_for_ready=True)
        kv.DeleteRange(rpc_pb2.DeleteRangeRequest(key=b"key-1%d" % part, range_end=b"key-1%d" % (part + 3)), timeout=20)
        here = rpc_pb2.Compare(key=b"key-30", target="VERSION", result="EQUAL", version=part)
        wrote = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"txn-%d" % part, value=b"\0\xff"))
        answer = kv.Txn(rpc_pb2.TxnRequest(compare=[here], success=[wrote]), timeout=20)
        kv.Compact(rpc_pb2.CompactionRequest(revision=answer.header.revision - 9, physical=True), timeout=20)


def contents(endpoint: str) -> dict[str, object]:
    """Returns a member's contents. The hash also covers the history."""
    with channel(endpoint) as connection:
        keys = rpc_pb2_grpc.KVStub(connection).Range(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"), timeout=20)
        digest = rpc_pb2_grpc.MaintenanceStub(connection).HashKV(rpc_pb2.HashKVRequest(), timeout=20)
    return {
        "revision": keys.header.revision,
        "compact_revision": digest.compact_revision,
        "hash": digest.hash,
        "keys": {one.key.decode(): [one.create_revision, one.mod_revision, one.version] for one in keys.kvs},
    }


# -- the states -------------------------------------------------------------------------------------------------------


class Freezer:
    """Creates the archives in `into`, using members that run in `folder`."""

    def __init__(self, into: Path, folder: Path) -> None:
        self.into, self.folder = into, folder
        into.mkdir(parents=True)

    def all(self) -> None:
        for mode in ("ring", "disk"):
            self.one_member(mode)
        self.one_of_three()

    def keep(self, name: str, member: Path, expected: dict[str, object]) -> None:
        """Writes one archive with `expected.json`, `data`, and `ring` if it exists."""
        with tarfile.open(self.into / f"{name}.tar.xz", "w:xz", preset=9) as archive:
            text = json.dumps(expected).encode()
            told = tarfile.TarInfo("expected.json")
            told.size = len(text)
            archive.addfile(told, io.BytesIO(text))
            for part in ("data", "ring"):
                if (member / part).exists():
                    archive.add(member / part, part, filter=anonymous)

    def one_member(self, mode: str) -> None:
        """Saves a member after a clean shutdown, after a kill, and with a torn log tail.

        With a log buffer, also saves it while it receives a snapshot and while it installs one.
        """
        node = NodeProcess("m1", self.folder / mode, *free_ports(2))
        node.arguments = ["--initial-cluster", f"m1={node.peer_url}", "--minimum-durability", "process"]
        if mode == "ring":
            (node.folder / "ring").mkdir(parents=True)
            node.arguments += ["--adr-path", str(node.folder / "ring"), "--adr-size", "4Mi"]
        early = _run_and_write(node, 1)
        assert node.stop() == 0
        self.keep(f"{mode}-clean", node.folder, early)
        with _restoring_directories(node.folder):
            node.arguments += NEVER
            late = _run_and_write(node, 2)
            node.kill()
            self.keep(f"{mode}-killed", node.folder, late)
            with _restoring_directories(node.folder):
                _tear(node.folder)
                self.keep(f"{mode}-torn", node.folder, late)
            if mode == "disk":
                return
            with _restoring_directories(node.folder):
                _run_and_write(node, 0)
                assert node.stop() == 0
                snapshot_of_late = _stream(node.folder)
            _receive(node.folder, snapshot_of_late[: len(snapshot_of_late) // 2])
            self.keep("ring-receiving", node.folder, late)
        _install(node.folder, snapshot_of_late)
        self.keep("ring-installing", node.folder, late)

    def one_of_three(self) -> None:
        """Saves a member that knows its peers' log generations and disks, and whose log came from a leader."""
        cluster = Cluster(self.folder / "three", 3, None, ("--minimum-durability", "process"))
        try:
            cluster.start()
            leader = cluster.leader()
            fill(leader.endpoint, 1)
            follower = next(one for one in cluster.members if one is not leader)
            expected = contents(follower.endpoint)
            wait_until("openings", (follower.data_dir / "openings").exists)
            for one in cluster.members:
                one.signal(signal.SIGTERM)
            assert [one.wait() for one in cluster.members] == [0, 0, 0]
        finally:
            cluster.kill_all()
        self.keep("disk-of-three", follower.folder, expected)


def anonymous(item: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Removes the owner and the timestamp. Omits the ballast and LMDB's lock file, which are re-created."""
    item.mtime = item.uid = item.gid = 0
    item.uname = item.gname = ""
    return None if item.name.endswith(("/lock.mdb", "/ballast")) else item


def _run_and_write(node: NodeProcess, part: int) -> dict[str, object]:
    """Starts a member, writes one part of the data (nothing for part 0), and returns the member's contents."""
    node.start()
    wait_until("healthy member", node.healthy)
    if part:
        fill(node.endpoint, part)
    return contents(node.endpoint)


@contextmanager
def _restoring_directories(member: Path) -> Iterator[None]:
    """Restores a member's directories when the block exits."""
    aside = Path(tempfile.mkdtemp(dir=member.parent)) / member.name
    shutil.copytree(member, aside)
    yield
    shutil.rmtree(member)
    aside.rename(member)


def _open_log(member: Path) -> tuple[Log, Recovered]:
    manifest = read_manifest(member / "data")
    assert manifest is not None
    ids = int(manifest.cluster_id, 16), int(manifest.member_id, 16), manifest.number, bytes.fromhex(manifest.disk_uuid)
    ring = member / "ring"
    return Log.open(
        LogOptions(
            data_dir=member / "data",
            identity=Identity(*ids, manifest.namespace, manifest.cluster_name),
            adr_path=ring if ring.exists() else None,
            adr_size_bytes=4 << 20,
            drain_interval_seconds=3600.0,
            drain_size_bytes=100 << 20,
            minimum_durability=Level.PROCESS,
        )
    )


def _tear(member: Path) -> None:
    """Simulates a power failure: in the log's last batch, the first record is damaged and the second is intact."""
    log, recovered = _open_log(member)
    put = rpc_pb2.PutRequest(key=b"torn", value=b"never acknowledged").SerializeToString()
    batch = commands.encode_batch(1, 1, bytes((commands.PUT,)), [put])
    at = log.durable_lsn
    end = log.append([entry(recovered.last_term, recovered.last_index + more, 0, batch) for more in (1, 2)])
    wait_until("durable batch", lambda: log.durable_lsn >= end)
    log.close(clean=False)
    path, offset = _place(member, at)
    with path.open("r+b") as file:
        file.seek(offset + RECORD_HEADER_BYTES)
        file.write(b"\xff")


def _place(member: Path, lsn: int) -> tuple[Path, int]:
    """The file and offset of a record that is at the end of the log."""
    if (member / "ring").exists():
        (path,) = (member / "ring").rglob("*.ring")
        return path, RING_DATA_OFFSET_BYTES + lsn % (path.stat().st_size - RING_DATA_OFFSET_BYTES)
    path = max((member / "data" / "wal").iterdir())
    return path, SEGMENT_HEADER_BYTES + lsn - int(path.name[:16], 16)


def _identity(member: Path) -> dict[str, str]:
    """Returns the fields of the identity file, which consists of one header line and JSON."""
    found: dict[str, str] = json.loads((member / "data" / "identity").read_bytes().partition(b"\n")[2])
    return found


def _stream(member: Path) -> bytes:
    """Returns a snapshot of a member that was shut down cleanly."""
    identity = _identity(member)
    store = Store.open(member / "data" / install.BACKEND, start_thread=False)
    source = SnapshotSource(store.backend, int(identity["cluster_id"], 16), bytes.fromhex(identity["founding"]))
    data = source.read(1 << 30)
    source.close()
    store.close(commit=False)
    return data


def _receive(member: Path, data: bytes) -> SnapshotSink:
    sink = SnapshotSink(member / "data" / install.PARTIAL, int(_identity(member)["cluster_id"], 16), 1 << 30)
    sink.feed(data)
    sink._write()
    if not sink.complete:
        sink.close()
    return sink


def _install(member: Path, data: bytes) -> None:
    """Simulates a kill after the snapshot marker is logged but before the store is replaced."""
    found = _receive(member, data).finish()
    install.complete(Files(), member / "data")
    log, recovered = _open_log(member)
    vote = recovered.hard_state.vote
    end = log.append(
        [
            hard_state(found.term, vote, found.index),
            snapshot(found.term, found.index),
            configuration(0, found.configuration_index, found.configuration.encode()),
        ]
    )
    assert log.durable_lsn >= end
    log.close(clean=False)


def freeze(into: Path) -> None:
    """Creates all archives with the installed release."""
    os.environ["NODE_NAME"] = HOST
    folder = Path(tempfile.gettempdir()) / "raftkv-frozen"
    folder.mkdir()
    try:
        Freezer(folder / "kept", folder).all()
        shutil.copytree(folder / "kept", into)
    finally:
        shutil.rmtree(folder)
