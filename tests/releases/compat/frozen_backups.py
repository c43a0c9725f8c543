"""Creates the backups and the revert plan that `make freeze-release` saves, using the release's own commands.

One file per release holds an encrypted archive, an encrypted snapshot, their key, an unapplied plan, and the data
directory that the plan was made for. The key protects only this generated data.
"""

from __future__ import annotations

import json
import subprocess
import tarfile
import tempfile
from pathlib import Path

from raftkv_node.backup.archive import catalogue
from raftkv_node.backup.storage.locations import open_storage
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.releases.compat.frozen_data import anonymous, contents, fill
from tests.support.backup.keys import key_file, new_key
from tests.support.polling import wait_until
from tests.support.server.processes import RAFTKV, NodeProcess, channel, free_ports

BACKUPS = Path(__file__).parent / "backups"
PREFIX = "key-"
_SAVED = ("expected.json", "keys.txt", "archive", "snapshot.db", "revert.plan", "data")


def values(endpoint: str) -> dict[str, str]:
    """Returns the values that the plan covers."""
    with channel(endpoint) as connection:
        request = rpc_pb2.RangeRequest(key=PREFIX.encode(), range_end=b"key.")
        return {kv.key.decode(): kv.value.decode() for kv in rpc_pb2_grpc.KVStub(connection).Range(request, 20).kvs}


def _write_backups(endpoint: str, directory: Path) -> None:
    flags = [f"--endpoints={endpoint}", f"--encryption-key-file={key_file(directory / 'keys.txt', new_key()).path}"]
    fill(endpoint, 1)
    early, reverted = contents(endpoint), values(endpoint)
    subprocess.run([RAFTKV, "snapshot", "save", "snapshot.db", "--compress", *flags], cwd=directory, check=True)
    storage = open_storage(str(directory / "archive"))
    with subprocess.Popen([RAFTKV, "archive", "archive", "--compress", "--every=100ms", *flags], cwd=directory) as run:
        try:
            wait_until("snapshot", lambda: any(file.name.endswith(".snapshot") for file in storage.list()))
            fill(endpoint, 2)
            with channel(endpoint) as connection:  # A revision after the compaction shows that it is archived.
                rpc_pb2_grpc.KVStub(connection).Put(rpc_pb2.PutRequest(key=b"last"), timeout=20)
            late = contents(endpoint)
            wait_until("segment", lambda: catalogue.read(storage).newest().revision == late["revision"])
        finally:
            run.terminate()
    plan = ["revert", PREFIX, "--from=snapshot.db", "--delete", "--plan=revert.plan"]
    subprocess.run([RAFTKV, *plan, *flags], cwd=directory, check=True)
    expected = {"snapshot.db": early, "archive": late, "reverted": reverted, "undone": values(endpoint)}
    (directory / "expected.json").write_text(json.dumps(expected))


def freeze(into: Path) -> None:
    """Creates the file `into` with the installed release."""
    with tempfile.TemporaryDirectory() as scratch:
        node = NodeProcess("m1", Path(scratch), *free_ports(2))
        node.arguments = ["--initial-cluster", f"m1={node.peer_url}", "--minimum-durability", "process"]
        try:
            node.start()
            wait_until("healthy member", node.healthy)
            _write_backups(node.endpoint, node.folder)
            assert node.stop() == 0
        finally:
            node.kill()
        into.parent.mkdir(exist_ok=True)
        with tarfile.open(into, "w:xz", preset=9) as archive:
            for name in _SAVED:
                archive.add(node.folder / name, name, filter=anonymous)
