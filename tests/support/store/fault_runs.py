"""Runs one store through seeded page faults: `python -m tests.support.store.fault_runs FIRST_SEED END_SEED`.

Every route out of the store must return the right data or raise `StoreDamaged`. Each seed runs in a forked process,
because LMDB may crash. Offline verification must then confirm the damage.
"""

from __future__ import annotations

import os
import random
import resource
import shutil
import signal
import sys
import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

from raftkv_node.adr.files import Files
from raftkv_node.backup.etcd_file import open_snapshot
from raftkv_node.pb import rpc_pb2
from raftkv_node.store.backend import defragment
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.backend.environment import Access
from raftkv_node.store.backend.scrub import find_damage
from raftkv_node.store.backend.snapshot import SnapshotSource
from raftkv_node.store.errors import StoreDamaged
from raftkv_node.store.verify import CRASH_SIGNALS, verify_backend

from tests.support.store.driver import CLUSTER, Driver, fast_folder
from tests.support.store.page_faults import KINDS, inject

OUTCOMES = ("harmless", "FAILED", "repaired", "needs a snapshot", "crash confirmed")
ROUTES: tuple[Callable[[Driver], object], ...] = (
    lambda driver: driver.range(b"\0", b"\0").SerializeToString(),
    lambda driver: driver.store.backend.reader.scan(b"", b"\xff", 10_000),
    lambda driver: SnapshotSource(driver.store.backend, CLUSTER, b"").read(1 << 30),
)
FAULT_ROUND, LAST_ROUND = 6, 9
ROUND_ENTRIES = 2


def advance(driver: Driver) -> None:
    """Applies the next round of a fixed history, and commits it in one transaction."""
    number = driver.index // ROUND_ENTRIES + 1
    rng, store = random.Random(number), driver.store
    driver.apply(
        *(rpc_pb2.PutRequest(key=b"%d" % rng.randrange(200), value=rng.randbytes(size)) for size in (*[90] * 60, 5000)),
        rpc_pb2.DeleteRangeRequest(key=b"%d" % number, range_end=b"%d3" % number),
        rpc_pb2.LeaseGrantRequest(ID=number, TTL=60),
        rpc_pb2.AuthRoleAddRequest(name=str(number)),
        rpc_pb2.Member(ID=number),
    )
    driver.compact(store.revision // 2)
    driver.sweep()
    store.set_durable_index(driver.index)
    store.backend.commit_now()
    if store.failed is not None:
        raise store.failed


def backup(path: Path, min_index: int) -> bytes:
    with open_snapshot(path, min_index) as (_, pieces):
        return b"".join(pieces)


class Reference:
    """The files and results of a store without faults."""

    def __init__(self, path: Path) -> None:
        self.files: list[bytes] = []
        self.results: dict[int, list[object]] = {}
        self.backups: dict[int, bytes] = {}
        self.records: dict[bytes, bytes] = {}
        self.items: list[dict[bytes, dict[bytes, bytes]]] = []
        for _ in range(LAST_ROUND):
            with closing(Driver(path)) as driver:
                driver.store.backend.store_checksums()
                advance(driver)
                self.results[driver.index] = [route(driver) for route in ROUTES]
                self.items.append(driver.store.backend.checksums.items)
                self.records.update(driver.store.backend.reader.scan(b"", b"\xff", 10_000))
            self.files.append((path / "data.mdb").read_bytes())
            self.backups[driver.index] = backup(path, 0)

    def use(self, driver: Driver) -> None:
        """Reads and writes up to the end of the history. Raises the damage that was found."""
        driver.store.backend.store_checksums()
        while True:
            for route, expected in zip(ROUTES, self.results.get(driver.index, ()), strict=False):
                with suppress(StoreDamaged):
                    assert route(driver) == expected
            if driver.index == LAST_ROUND * ROUND_ENTRIES:
                break
            advance(driver)
        find_damage(driver.store.backend)
        if driver.store.backend.damage is not None:
            raise driver.store.backend.damage

    def run(self, seed: int, path: Path) -> str:
        rng, file, index = random.Random(seed), path / "data.mdb", FAULT_ROUND * ROUND_ENTRIES
        file.write_bytes(self.files[FAULT_ROUND - 1])
        running = Driver(path, value_cache_bytes=0) if rng.random() < 0.5 else None
        kind = rng.choice((KINDS[0], rng.choice(KINDS)))  # Flipped bits have the most different effects.
        fault = inject(file, kind, rng, rng.choice(self.files[: FAULT_ROUND - 1]))
        (path / "fault").write_text(f"{fault}, {'running' if running else 'stopped'}")
        if running is None:
            with suppress(StoreDamaged):
                assert backup(path, index) == self.backups[index]
        with suppress(StoreDamaged), closing(running or Driver(path, value_cache_bytes=0)) as driver:
            self.use(driver)
            return "harmless"
        try:
            with closing(Backend(path, readonly=True, access=Access.CACHE)) as backend:
                find_damage(backend)
                backend.supply({rid: self.records[rid] for rid in backend.damaged_ids()})
                for tables in self.items:
                    for table in list(backend.contents.damaged_tables):
                        backend.contents.supply_items(table, tables[table])
                if backend.contents.damaged_tables:  # Their checksums are damaged.
                    return "needs a snapshot"
                defragment.rewrite(backend, path, Files())
        except StoreDamaged as error:
            assert error.needs_snapshot
            return "needs a snapshot"
        self.use(Driver(path, value_cache_bytes=0))
        return "repaired"

    def run_forked(self, seed: int, path: Path) -> str:
        if not (child := os.fork()):
            signal.alarm(60)
            try:
                os._exit(OUTCOMES.index(self.run(seed, path)))
            finally:
                traceback.print_exc(limit=-3)
                os._exit(1)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if code >= 0:
            return OUTCOMES[code]
        return "crash confirmed" if -code in CRASH_SIGNALS and verify_backend(path).problems else "FAILED"


def main(seeds: range) -> int:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    defragment.RESERVE_BYTES = 0
    outcomes: Counter[str] = Counter()
    with fast_folder() as directory:
        reference, path = Reference(Path(directory, "reference")), Path(directory, "damaged")
        for seed in seeds:
            path.mkdir()
            outcomes[outcome := reference.run_forked(seed, path)] += 1
            if outcome == "FAILED":
                print(f"seed {seed} failed: {(path / 'fault').read_text()}", file=sys.stderr)
            shutil.rmtree(path)
    print(dict(outcomes))
    return int("FAILED" in outcomes)


if __name__ == "__main__":
    sys.exit(main(range(*map(int, sys.argv[1:]))))
