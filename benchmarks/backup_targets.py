"""The rows for restores, reverts and encrypted backups, and their stages.

Each stage measures a command's elapsed time, CPU time and peak private memory. Mapped files are excluded, because the
kernel can reclaim them.
"""

from __future__ import annotations

import os
import re
import shutil
import statistics
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from pyrage import x25519
from raftkv_node.backup.builder import BackendBuilder
from raftkv_node.backup.etcd_file import write_snapshot
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.encoding import record, record_id

from benchmarks.clusters import Cluster, RaftKVCluster, restore
from benchmarks.stages import Figures, Wanted
from benchmarks.target_types import Row, Setup, Stage, StageRows
from tests.support.server.processes import RAFTKV
from tests.support.server.users import Client

_DISK = Path("/var/tmp")
_VALUE_BYTES = 256
_SAVED_VALUE_BYTES = 3 << 10
_SAVES = 3
_SAVE_FLAGS = {"unverified": (), "verified": ("--verify",)}


def _records(keys: int, size: int) -> Iterator[tuple[bytes, bytes]]:
    """Yields one version of each key, named like those of a Kubernetes API server."""
    value = os.urandom(size)
    for at in range(2, keys + 2):
        key = b"/registry/pods/namespace-%d/pod-%08d" % (at % 97, at)
        yield record_id(at), record(key, at, at, 1, value=value, lease=0)


def _write_snapshot(file: Path, keys: int, size: int) -> None:
    """Writes the snapshot file."""
    builder = BackendBuilder(file.parent / "backend")
    builder.add(_records(keys, size))
    builder.finish(revision=keys + 1, compact_revision=-1, leases=(), accounts={}, index=1, term=1)
    write_snapshot(file.parent / "backend", file)
    shutil.rmtree(file.parent / "backend")


def _run(name: str, *command: object) -> Figures:
    """Runs a command. Returns the figures NAME-time, NAME-cpu and NAME-memory."""
    os.sync()
    began = time.monotonic()
    process = subprocess.Popen(list(map(str, command)), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    most, ended = 0, 0
    while not ended:
        with suppress(OSError):
            found = re.search(r"RssAnon:\s+(\d+) kB", Path(f"/proc/{process.pid}/status").read_text())
            most = max(most, int(found[1]) if found is not None else 0)
        time.sleep(0.01)
        ended, status, used = os.wait4(process.pid, os.WNOHANG)
    seconds = time.monotonic() - began
    errors = process.communicate()[1]
    if status:
        raise RuntimeError(errors.decode())
    return {f"{name}-time": seconds, f"{name}-cpu": used.ru_utime + used.ru_stime, f"{name}-memory": most * 1024}


def snapshot_restore(setup: Setup, column: str, wanted: Wanted) -> Figures:
    """Restores a million keys. etcdutl copies the file, whereas RaftKV builds a database from its records."""
    binary = setup.etcd / "etcdutl" if column.startswith("etcd") else RAFTKV
    with TemporaryDirectory(dir=setup.disk or _DISK) as directory:
        file = Path(directory, "snapshot.db")
        _write_snapshot(file, wanted.calls(1_000_000), _VALUE_BYTES)
        found = _run("restore", binary, "snapshot", "restore", file, "--data-dir", file.with_name("data"))
        shutil.rmtree(file.with_name("data"))
        return found | (_run("verify", RAFTKV, "snapshot", "verify", file) if binary == RAFTKV else {})


def revert(full_keys: int, setup: Setup, cluster: Cluster, wanted: Wanted) -> Figures:
    """Returns all keys of a snapshot to an empty cluster. A restore of that snapshot is measured for comparison."""
    keys = wanted.calls(full_keys)
    with TemporaryDirectory(dir=setup.disk or _DISK) as directory:
        file = Path(directory, "snapshot.db")
        _write_snapshot(file, keys, _VALUE_BYTES)
        found = _run("restore", RAFTKV, "snapshot", "restore", file, "--data-dir", file.with_name("data"))
        found |= _run(
            "apply",
            *(RAFTKV, "revert", "", "--allow-empty-prefix", "--allow-other-cluster", "--from", file, "--apply"),
            *("--plan", file.with_name("plan"), "--endpoints", cluster.endpoints()),
        )
    count = Client(cluster.leader()).kv.Range(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)).count
    if count != keys:
        raise RuntimeError(f"the cluster has {count:,} keys instead of {keys:,}")
    return found


def encrypted_backup(setup: Setup, column: str, wanted: Wanted) -> Figures:
    """Saves 1 GB from one member, alternately with and without encryption. The figures are medians of three saves."""
    found = Figures()
    with TemporaryDirectory(dir=setup.disk or _DISK) as directory:
        file, key = Path(directory, "saved.db"), Path(directory, "key")
        key.write_text(str(x25519.Identity.generate()))
        _write_snapshot(file, wanted.calls(10**9 // _SAVED_VALUE_BYTES), _SAVED_VALUE_BYTES)
        cluster = RaftKVCluster(1, file.parent, extra=("--quota-backend-bytes", str(8 << 30)))
        restore(cluster, file, Path(RAFTKV))

        def save(name: str, *flags: str) -> Figures:
            file.unlink()
            return _run(name, RAFTKV, "snapshot", "save", file, "--endpoints", cluster.endpoints(), *flags)

        with cluster:
            for kind, flags in _SAVE_FLAGS.items():
                pairs = [
                    save(f"{kind}-plain", *flags) | save(f"{kind}-encrypted", *flags, f"--encryption-key-file={key}")
                    for _ in range(_SAVES)
                ]
                found |= {name: statistics.median(pair[name] for pair in pairs) for name in pairs[0]}
                found[f"{kind}-ratio"] = found[f"{kind}-encrypted-time"] / found[f"{kind}-plain-time"]
    return found


BACKUP_STAGES: dict[str, Stage] = {
    "snapshot": Stage(alone=snapshot_restore, rounds=3),
    "revert-100k": Stage(lambda setup: partial(revert, 100_000, setup), rounds=1),
    "revert-1m": Stage(lambda setup: partial(revert, 1_000_000, setup), rounds=1),
    "save": Stage(alone=encrypted_backup, rounds=1),
}


def _command_rows(row: StageRows, name: str, title: str, max_seconds: float | None = None) -> Iterator[Row]:
    yield row(f"{name}-time", title, "s", max_seconds)
    yield row(f"{name}-cpu", "the same: CPU time", "s")
    yield row(f"{name}-memory", "the same: peak memory", "MiB")


def _revert_rows() -> Iterator[Row]:
    for stage, keys, max_seconds in (("revert-100k", "100,000", 60.0), ("revert-1m", "1,000,000", None)):
        row = StageRows(stage, "disk-small")
        yield from _command_rows(row, "apply", f"revert of {keys} keys", max_seconds)
        yield row("restore-memory", "peak memory of a restore of the same snapshot", "MiB")


def _save_rows() -> Iterator[Row]:
    row = StageRows("save", "disk-1")
    for kind in _SAVE_FLAGS:
        yield from _command_rows(row, f"{kind}-plain", f"{kind} backup of 1 GB")
        yield from _command_rows(row, f"{kind}-encrypted", f"{kind} backup of 1 GB with encryption")
        yield row(f"{kind}-ratio", "the same: duration relative to no encryption", "x", 1.3)


BACKUP_GROUPS: dict[str, list[Row]] = {
    "restore": [
        *_command_rows(StageRows("snapshot", "disk-1", "etcd-1"), "restore", "restore of 1,000,000 keys"),
        *_command_rows(StageRows("snapshot", "disk-1"), "verify", "verification of that snapshot"),
    ],
    "revert": [*_revert_rows()],
    "encrypted-backup": [*_save_rows()],
}
