"""Measures `etcdctl snapshot save` and its effect on writers, alternating between etcd and RaftKV.

    make compiled && python benchmarks/snapshot_save.py [--keys 1000000] [--rounds 3] [--folder /var/tmp]

Both clusters have three members, keep their logs on disk, and start with the same million keys of 256 bytes. A hundred
writers run first alone, and then during repeated snapshots of the leader. The results are medians of a snapshot's
duration, puts per second, p99 latency and, for RaftKV, the memory of the process that creates the file.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from raftkv_node.bench import workloads

from benchmarks.clusters import Cluster, EtcdCluster, RaftKVCluster, interrupt_on_sigterm
from benchmarks.etcd_binary import etcd_directory
from benchmarks.load_generator import Result, run_plan
from benchmarks.snapshot_restore import make
from benchmarks.stages import record_idle_cpus, wait_until_idle
from tests.support.server.processes import NodeProcess

COMPILED = Path(__file__).parents[1] / "build" / "compiled"
RAFTKV = Path(sys.executable).with_name("raftkv")
KEYS = 50_000
"""The number of keys that the writers update."""
SECONDS = 10
"""The approximate duration of each measurement."""
TMPFS = Path("/dev/shm")
"""The client saves snapshots here, so that its disk does not affect the result."""
_TIMEOUT_SECONDS = 3600


class Saving:
    """Saves snapshots in a loop until the block exits."""

    def __init__(self, cluster: Cluster, etcdctl: Path) -> None:
        self._leader = cluster.leader()
        self._etcdctl = etcdctl
        self._ended = threading.Event()
        self._threads = [threading.Thread(target=self._save), threading.Thread(target=self._watch)]
        self.seconds: list[float] = []
        self.child_bytes = 0
        self.file_bytes = 0

    def __enter__(self) -> Saving:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        for thread in self._threads:
            thread.join()

    def _save(self) -> None:
        path = TMPFS / f"save-{os.getpid()}.db"
        while not self._ended.is_set():
            began = time.monotonic()
            save(self._leader, path, self._etcdctl)
            self.seconds.append(time.monotonic() - began)
            self.file_bytes = path.stat().st_size
            path.unlink()

    def _watch(self) -> None:
        while not self._ended.wait(0.05):
            self.child_bytes = max(self.child_bytes, self._leader.children_anonymous_bytes())


def save(member: NodeProcess, file: Path, etcdctl: Path) -> None:
    """Saves a member's snapshot to a file."""
    command = [str(etcdctl), "--endpoints", member.endpoint, "snapshot", "save", str(file)]
    subprocess.run(command, check=True, capture_output=True, timeout=_TIMEOUT_SECONDS)


def restore(cluster: Cluster, file: Path, binary: Path) -> None:
    """Restores the data directories of all members from a snapshot."""
    for member in cluster.members:
        command = [
            *(binary, "snapshot", "restore", file, "--data-dir", member.data_dir, "--name", member.name),
            *("--initial-cluster", cluster.initial_cluster(), "--initial-advertise-peer-urls", member.peer_url),
        ]
        member.folder.mkdir(parents=True)
        subprocess.run(list(map(str, command)), check=True, capture_output=True, timeout=_TIMEOUT_SECONDS)


def write(cluster: Cluster, puts: int, seed: int) -> Result:
    """Runs a hundred concurrent writers on keys outside the restored data."""
    target = cluster.target(leader_only=True)
    return run_plan(target, workloads.put(), in_flight=100, requests=puts, existing_keys=KEYS, seed=seed)


def main() -> None:
    """Runs the benchmark and prints a Markdown table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--folder", type=Path, default=Path("/var/tmp"))
    chosen = parser.parse_args()
    interrupt_on_sigterm()
    binaries = etcd_directory()
    if any((COMPILED / "raftkv_node" / "raft").glob("core.*.so")):
        os.environ["PYTHONPATH"] = str(COMPILED)
    else:
        print(
            "the compiled build is missing, so RaftKV is slower than in a wheel; run `make compiled`", file=sys.stderr
        )
    quota = ("--quota-backend-bytes", str(8 << 30))
    with ExitStack() as stack:
        file = Path(stack.enter_context(TemporaryDirectory(dir=chosen.folder))) / "snapshot.db"
        make(file, chosen.keys, 256)
        made = {
            "etcd": EtcdCluster(3, binaries, chosen.folder, quota),
            "RaftKV": RaftKVCluster(3, chosen.folder, extra=quota),
        }
        puts = {}
        for name, cluster in made.items():
            restore(cluster, file, binaries / "etcdutl" if name == "etcd" else RAFTKV)
            stack.enter_context(cluster)
            record_idle_cpus(cluster)
            puts[name] = int(write(cluster, 5000, 0).per_second * SECONDS)
            wait_until_idle(cluster)
        print("| | size | snapshot time | puts/s before, during | p99 before, during | snapshot process memory |")
        print("| --- | ---: | ---: | ---: | ---: | ---: |")
        seen: dict[str, list[tuple[Result, Result, Saving]]] = {name: [] for name in made}
        for seed in range(chosen.rounds):
            for name, cluster in made.items():
                alone = write(cluster, puts[name], seed)
                with Saving(cluster, binaries / "etcdctl") as saving:
                    meanwhile = write(cluster, puts[name], seed + 1000)
                seen[name].append((alone, meanwhile, saving))
                wait_until_idle(cluster)
    for name, rounds in seen.items():
        figures = [
            [statistics.median(getattr(one[at], figure) for one in rounds) for at in (0, 1)]
            for figure in ("per_second", "p99_us")
        ]
        seconds = statistics.median(one for *_, saving in rounds for one in saving.seconds)
        size, memory = (max(getattr(one[2], what) for one in rounds) >> 20 for what in ("file_bytes", "child_bytes"))
        print(
            f"| {name} | {size} MiB | {seconds:.1f} s | {figures[0][0]:,.0f}, {figures[0][1]:,.0f} "
            f"| {figures[1][0] / 1000:.1f}, {figures[1][1] / 1000:.1f} ms | {f'{memory} MiB' if memory else ''} |"
        )


if __name__ == "__main__":
    main()
