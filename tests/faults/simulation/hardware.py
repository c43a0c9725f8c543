"""Members with hardware faults: lost log buffers, moved pods, disk errors and stalls, bit rot, and clock jumps.

`HardwareNode` is a `MemberNode` whose machine can change. A member refuses to start unless its log buffer and disk
provably belong together. `HardwareWorld` checks the kind of refusal, and an operator replaces permanently lost members.
This module does not use the decision table. The *expected* outcome follows from the injected fault and from the
member's manifest when it died.
"""

from __future__ import annotations

import dataclasses
import random
import shutil
from enum import Enum, auto
from errno import EIO, ENOSPC
from pathlib import Path
from typing import Any

from raftkv_node.adr.log import ALARM_FAILING, ALARM_NO_SPACE
from raftkv_node.adr.manifest import MANIFEST_FILE, Manifest, ManifestInvalid, State, read_manifest
from raftkv_node.adr.ring_file import DATA_OFFSET_BYTES
from raftkv_node.adr.segments import SEGMENT_SUFFIX

from tests.faults.simulation.checks import Violation
from tests.faults.simulation.disk import SimFiles
from tests.faults.simulation.faulty_disk import DiskError, DiskErrors, FailingFiles, Phase
from tests.faults.simulation.member import MemberNode, SimulatedWorld
from tests.support.adr.harness import Machine

HOSTS = {"a": "pmem", "b": "pmem-b"}
"""The hosts on which a member may run, each with its persistent memory directory."""


RARE_AT_START = 0.1
"""Reduces faults during startup, which has most operations and may fail on any error. Later faults matter more."""


class Loss(Enum):
    """The fault that was injected while a member was down."""

    NOTHING = auto()
    RING = auto()
    """The log buffer is permanently lost."""
    ROT = auto()
    """Required data is corrupt."""
    OLD_DISK = auto()
    """The disk is a copy that predates later votes or acknowledgements."""


class HardwareNode(MemberNode):
    """A member on hardware that fails."""

    def __init__(self, member_id: int, world: SimulatedWorld, folder: Path, founding: Any, rng: random.Random) -> None:
        self.host = self.home = "a"
        """The host of the next start, and the host that has the ring."""
        self.half_moved_to = ""
        """The host on which a first start was interrupted. Only the member knows whether its ring existed by then."""
        self.loss = Loss.NOTHING
        self.stalled_until = self.full_until = self.broken_until = 0
        self.clock_offset = 0.0
        self.was_dirty = False
        self._boots = 0
        self._reported_error: DiskError | None = None
        self.rotten = ""
        self.copy: Path | None = None
        self._copied_generation = 0
        self.clean_stops = 0
        super().__init__(member_id, world, folder, founding, rng)
        self.errors = DiskErrors(not self._disk_mode)
        self.machine = Machine(name="host-a", file_system="uuid:pmem-a")
        (folder / HOSTS["b"]).mkdir()
        self.place.keep |= {HOSTS["b"]}
        self.place.disk = self.place.as_synced()
        self._configs = {host: self._config_on(folder / place) for host, place in HOSTS.items()}

    def _config_on(self, pmem: Path) -> Any:
        return self._config if self._disk_mode else dataclasses.replace(self._config, adr_path=pmem)

    # -- what happens to it while it lives -----------------------------------------------------------------------------

    def start(self) -> None:
        self.errors = DiskErrors(not self._disk_mode)
        super().start()
        self.errors.phase = Phase.OTHER

    def _disk_error(self, what: str, path: Path, rare: float) -> int:
        """Returns the errno with which this operation fails, or 0 if it succeeds."""
        world: Any = self.world
        faults = world.setup.faults
        if not world.faulty or not (faults.disk_error or faults.full or faults.broken):
            return 0
        data = what in ("create", "write", "sync")
        if world.now < self.full_until and data and what != "sync":
            number = ENOSPC
        elif world.now < self.broken_until or self.rng.random() < rare * faults.disk_error * (
            RARE_AT_START if self.errors.phase is Phase.START else 1
        ):
            number = self.rng.choice((EIO, ENOSPC)) if data else EIO
        else:
            return 0
        if self.errors.phase is Phase.START:
            world.checks.count("disk errors at a start")
        else:
            world.checks.count("disk errors")
            world.checks.count(f"disk errors: {what} without room" if number == ENOSPC else f"disk errors: {what}")
        world.note(f"{self.id}: {what} of {path.name} fails with {number}")
        return number

    def now_seconds(self) -> float:
        return self.world.seconds() + self.clock_offset

    def stop_cleanly(self) -> None:
        """SIGTERM: the log is drained and marked clean (D9), unless the process dies on the way."""
        member = self.member
        self.errors.phase = Phase.STOP
        self.frontend.abandon()
        if self._disk_mode:
            self.flush_now()
        elif self.world.setup.local_disks:
            self.sync_now()
        member.close()
        self.log.fenced(1 << 62)
        self.clean_stops += 1
        self._open = []
        self.up = False
        self.place.died(False)
        self.world.drop_calls_of(self)

    def flush_now(self) -> None:
        """Everything that waits for the disk is written."""
        log: Any = self.member.log
        log.flush()
        self.log.fenced(log.durable_lsn)

    @property
    def disk_mode(self) -> bool:
        """Whether it has no ring."""
        return self._disk_mode

    def make_files(self) -> SimFiles:
        return FailingFiles(self.place, self.errors, self._disk_error, self.id)

    # -- what happens to it while it is down ---------------------------------------------------------------------------

    def manifest(self) -> Manifest | None:
        """The manifest that is currently on the member's disk."""
        try:
            return read_manifest(self.place.folder / "data")
        except (OSError, ManifestInvalid):
            return None

    @property
    def needs_its_ring(self) -> bool:
        """Whether the ring may hold acknowledged data that the disk lacks. Only then is it required for a start."""
        manifest = self.manifest()
        return not self._disk_mode and manifest is not None and manifest.state == State.DIRTY

    def _pass(self, log: Any) -> None:
        self.errors.phase, self._reported_error = Phase.BACKGROUND, None
        try:
            super()._pass(log)
        finally:
            self.errors.phase = Phase.OTHER
        self.errors.passed(self._reported_error)
        if self._reported_error is not None:
            self._check_degraded_mode(log, self._reported_error)

    def handle_disk_error(self, error: Exception) -> None:
        """The log must handle injected disk errors. Any other error is a bug."""
        self._reported_error = self.errors.injected_cause(error) if isinstance(error, OSError) else None
        if self._reported_error is None:
            raise error

    def _check_degraded_mode(self, log: Any, error: DiskError) -> None:
        """Checks that the member continues in degraded mode after a survivable error, and reports it."""
        if log.failed is not None:
            return  # the member exits in its next turn, and is checked then
        wanted = ALARM_NO_SPACE if error.is_out_of_space else ALARM_FAILING
        if wanted not in log.alarms():
            raise Violation("DISK_ERROR_IS_TOLD", f"{self.id}: {error}, but its alarms are {sorted(log.alarms())}")
        self.world.checks.count("disk errors survived by a drain or flush")

    def drain(self, log: Any) -> None:
        if not self.stalled:
            super().drain(log)

    def flush(self) -> None:
        if self.stalled:
            self.world.later(self, 20, 60, self.flush)
        else:
            super().flush()

    def commit_store(self) -> None:
        if not self.stalled:
            super().commit_store()

    @property
    def stalled(self) -> bool:
        """Whether the disk is stalled."""
        world: Any = self.world
        return bool(world.faulty and world.now < self.stalled_until)

    @property
    def other_host(self) -> str:
        """Another host where its ring may be."""
        return next((host for host in (self.home, self.half_moved_to) if host not in (self.host, "")), "")

    def move(self, host: str) -> None:
        """Starts the pod on another host next time, where different persistent memory is mounted."""
        self.host = host
        self._config = self._configs[host]
        self.machine = dataclasses.replace(self.machine, name=f"host-{host}", file_system=f"uuid:pmem-{host}")

    def lose_ring(self) -> None:
        """The persistent memory of its host is replaced."""
        self.was_dirty = self.needs_its_ring
        for place in HOSTS.values():
            self.place.forget(place)
        self.loss = Loss.RING

    def rot(self) -> bool:
        """Flips a bit. Returns false if there was no data to corrupt."""
        self.rotten = "records"
        if self._disk_mode or self.rng.random() < 0.5:
            flipped = self._rot_disk()
        else:
            flipped = self._rot_ring()
        if flipped:
            self.loss = Loss.ROT
        return flipped

    def _rot_ring(self) -> bool:
        """Corrupts the ring in required records, in a header, or in unused space.

        The last batch is spared. No later record proves that it was durable, so damage to it is indistinguishable from
        a torn write (D2).
        """
        last, manifest, rng = self.place.last_batch, self.manifest(), self.rng
        if last is None or manifest is None or not (self.place.folder / last.ring).exists():
            return False
        drained = manifest.drained_lsn
        where = rng.choice(("needed", "needed", "needed", "header", "free"))
        if where == "needed" and drained >= last.start_lsn:
            where = rng.choice(("header", "free"))
        low, high = (drained, last.start_lsn) if where == "needed" else (last.end_lsn, drained + last.data_bytes)
        if where == "header":
            offset, self.rotten = rng.randrange(DATA_OFFSET_BYTES), "header"
        elif low < high:
            offset, self.rotten = DATA_OFFSET_BYTES + rng.randrange(low, high) % last.data_bytes, "ring"
        else:
            return False
        self.place.flip(self.place.folder / last.ring, offset, 1 << rng.randrange(8))
        self.world.checks.count(f"bits flipped in rings ({where})")
        return True

    def _rot_disk(self) -> bool:
        """Corrupts required data in an older segment or in the manifest."""
        rng, folder = self.rng, self.place.folder
        segments = sorted((folder / "data" / "wal").glob(f"*{SEGMENT_SUFFIX}"))[:-1]
        chosen = rng.choice([*segments, folder / "data" / MANIFEST_FILE])
        data = bytearray(chosen.read_bytes()) if chosen.exists() else bytearray()
        if not data:
            return False
        data[rng.randrange(len(data.rstrip(b"\0")))] ^= 1 << rng.randrange(8)  # not in the zeros ahead of records
        self.place.rewrite(chosen, bytes(data))
        self.world.checks.count("bits flipped on disks")
        return True

    # -- an older disk -------------------------------------------------------------------------------------------------

    def copy_disk(self, to: Path) -> None:
        """A snapshot of its volume, after a clean stop."""
        manifest = self.manifest()
        if manifest is not None and manifest.state == State.CLEAN:
            shutil.rmtree(to, ignore_errors=True)
            shutil.copytree(self.place.folder / "data", to)
            self.copy, self._copied_generation = to, manifest.generation

    @property
    def advanced_since_copy(self) -> bool:
        """Whether the member may have voted or acknowledged entries since its disk was copied."""
        manifest = self.manifest()
        return self.copy is not None and manifest is not None and manifest.generation > self._copied_generation

    def restore_disk(self) -> None:
        """Replaces the disk with the copy. The ring is kept, and reveals that the disk is outdated."""
        assert self.copy is not None
        self.place.forget("data")
        shutil.rmtree(self.place.folder / "data")
        self.copy.rename(self.place.folder / "data")
        self.place.restored("data")
        self.copy, self.loss = None, Loss.OLD_DISK

    def crash(self) -> None:
        super().crash()
        self._boots += 1
        self.machine = dataclasses.replace(self.machine, boot=f"boot-{self._boots}")
