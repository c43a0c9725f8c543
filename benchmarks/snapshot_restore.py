"""Measures restoring a data directory from the same snapshot file, alternating between etcdutl and RaftKV.

    python -m benchmarks.snapshot_restore [--keys 1000000] [--size 256] [--rounds 3] [--folder /var/tmp]

The results are medians of the elapsed time, the CPU time and the peak private memory. Mapped files are excluded,
because the kernel can reclaim them. etcdutl copies the file, whereas RaftKV builds a database from its records. For
RaftKV, the output also shows `verify`, which reads everything and builds the index.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from raftkv_node.backup.builder import BackendBuilder
from raftkv_node.backup.etcd_file import write_snapshot
from raftkv_node.store.encoding import record, record_id

from benchmarks.etcd_binary import etcd_directory

RAFTKV = Path(sys.executable).with_name("raftkv")


def records(keys: int, size: int) -> Iterator[tuple[bytes, bytes]]:
    """Yields one version of each key, named like those of a Kubernetes API server."""
    value = os.urandom(size)
    for at in range(2, keys + 2):
        key = b"/registry/pods/namespace-%d/pod-%08d" % (at % 97, at)
        yield record_id(at), record(key, at, at, 1, value=value, lease=0)


def make(file: Path, keys: int, size: int) -> None:
    """Writes the snapshot file."""
    builder = BackendBuilder(file.parent / "backend")
    builder.add(records(keys, size))
    builder.finish(revision=keys + 1, compact_revision=-1, leases=(), accounts={}, index=1, term=1)
    write_snapshot(file.parent / "backend", file)
    shutil.rmtree(file.parent / "backend")


def run(*command: object) -> tuple[float, float, float]:
    """Runs a command. Returns its elapsed seconds, CPU seconds and peak memory in MiB."""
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
    if status:
        assert process.stderr is not None
        sys.exit(process.stderr.read().decode())
    return seconds, used.ru_utime + used.ru_stime, most / 1024


def main() -> None:
    """Runs the benchmark and prints the results."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--size", type=int, default=256, help="value size in bytes")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--folder", type=Path, default=Path("/var/tmp"))
    chosen = parser.parse_args()
    etcdutl = etcd_directory() / "etcdutl"
    with TemporaryDirectory(dir=chosen.folder) as made:
        directory = Path(made)
        file, target = directory / "snapshot.db", directory / "data"
        make(file, chosen.keys, chosen.size)
        print(f"{chosen.keys} keys, values of {chosen.size} bytes, {file.stat().st_size >> 20} MiB")
        commands = {
            "etcdutl snapshot restore": (etcdutl, "snapshot", "restore", file, "--data-dir", target),
            "raftkv snapshot restore": (RAFTKV, "snapshot", "restore", file, "--data-dir", target),
            "raftkv snapshot verify": (RAFTKV, "snapshot", "verify", file),
        }
        results: dict[str, list[tuple[float, float, float]]] = {name: [] for name in commands}
        for _ in range(chosen.rounds):
            for name, command in commands.items():
                results[name].append(run(*command))
                shutil.rmtree(target, ignore_errors=True)
    for name, figures in results.items():
        seconds, cpu_seconds, mebibytes = (statistics.median(one) for one in zip(*figures, strict=True))
        print(f"{name}: {seconds:.1f} s, {cpu_seconds:.1f} s of CPU time, {mebibytes:.0f} MiB")


if __name__ == "__main__":
    main()
