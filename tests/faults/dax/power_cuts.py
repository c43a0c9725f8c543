"""Checks that every acknowledged write survives power cuts on a real DAX file system.

    python -m tests.faults.dax.power_cuts [--cuts N] [--seed S] [--plant NAME] [--medium pmem|local-disk]
    make test-dax CUTS=N PLANT=NAME MEDIUM=NAME

A virtual machine has persistent memory (an emulated NVDIMM, ext4 `dax=always`, log buffers mapped with `MAP_SYNC`) and
a disk that loses unflushed writes (`disk.py`). Three members run in it under load from the host (`load.py`). At a
random moment QEMU is killed, and the disk drops a random part of its unflushed sectors. After the next boot, all three
members must recover and hold every acknowledged write, both in a local read and in a linearizable read. The run
continues with a clean shutdown and another boot, which must find nothing to recover (D9, row 8). After a last cut, the
NVDIMM comes back with an image from before the last drain, and every member must exit as *corrupt*.

With `--medium local-disk`, the log buffers are files on the disk that loses unflushed sectors.

The test covers the whole path from the file system's guarantee to the recovered store, on the kernel's real DAX code,
with caches, timers and disk cut off at once. It cannot detect a missing cache line flush or fence, because emulation
has no CPU cache. The crash-state tests in `tests/node/adr/` cover that. QEMU's NVDIMM also cannot increment the unsafe
shutdown count or report bad blocks.

To show that the test can fail, each `--plant` injects a bug into the machine (not into RaftKV) that the run must
detect:

    lying-disk         flushes are acknowledged but ignored once the load starts
    ordinary-file      the log buffers are ordinary files on the disk, at level `process`
"""

from __future__ import annotations

import argparse
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path

from tests.faults.dax.cluster import RAFTKV, START_SECONDS, Cluster, Member
from tests.faults.dax.disk import Disk, DiskServer, Flushes, Loss
from tests.faults.dax.kernel import KernelUnavailable, kernel
from tests.faults.dax.load import History, Load, contents, wait_for_answers
from tests.faults.dax.machine import GuestFailed, Machine
from tests.support.machine import free_ports
from tools import EXIT_UNAVAILABLE

NVDIMM_BYTES = 256 << 20
DISK_BYTES = 1 << 30
EMULATED_PMEM_BYTES = 64 << 20
WRITERS = 6
MIN_ACKNOWLEDGED_WRITES = 40
"""Minimum number of acknowledged writes in a round before its randomly timed power cut."""
MAX_LOAD_SECONDS = 6.0
DRAIN_INTERVALS = ("50ms", "500ms", "2s")
LONGEST_FLUSH_SECONDS = 0.05
EXIT_CORRUPT = 67
EXIT_DURABILITY = 69
PACKAGES = "qemu-system-x86 busybox-static e2fsprogs ndctl"
_MOUNTS = "mount -t ext4 -o dax=always /dev/pmem0 /run/pmem && mount -t ext4 /dev/vda /run/disk"


class InjectedFault(StrEnum):
    NONE = "none"
    LYING_DISK = "lying-disk"
    ORDINARY_FILE = "ordinary-file"


class Unavailable(Exception):
    """The test cannot run on this machine. The message names the missing prerequisite."""


@dataclass
class Round:
    """One cut and the boot after it."""

    answered: int
    loss: Loss
    checked: int = 0
    problems: list[str] = field(default_factory=list)
    #: The error if the machine did not boot again, which indicates a damaged file system.
    damage: str = ""
    refused: dict[str, int] = field(default_factory=dict)
    rows: Counter[int] = field(default_factory=Counter)
    replayed: int = 0
    torn_tails: int = 0
    seconds: float = 0.0


@dataclass
class Trial:
    """A complete run in its own directory."""

    folder: Path
    seed: int
    plant: InjectedFault = InjectedFault.NONE
    medium: str = "pmem"
    history: History = field(default_factory=History)
    rounds: list[Round] = field(default_factory=list)
    findings: list[str] = field(default_factory=list)
    """Failures other than lost writes."""
    facts: dict[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.rng = random.Random(self.seed)
        missing = [name for name in ("qemu-system-x86_64", "mkfs.ext4", "ndctl", "busybox") if not shutil.which(name)]
        if missing:
            raise Unavailable(f"{', '.join(missing)} missing; on Debian: apt-get install {PACKAGES}")
        try:
            guest_kernel = kernel()
        except KernelUnavailable as error:
            raise Unavailable(str(error)) from error
        nvdimm, image = self.folder / "nvdimm", self.folder / "disk"
        for path, size in ((nvdimm, NVDIMM_BYTES), (image, DISK_BYTES)):
            with path.open("wb") as file:
                file.truncate(size)
        # Disable journal checksums. With them, ext4 treats a partially written commit block as corruption and refuses
        # to mount. This disk persists each sector independently.
        options = ["-E", "lazy_itable_init=0", "-O", "^metadata_csum"]
        subprocess.run(["mkfs.ext4", "-q", "-F", *options, str(image)], check=True)
        self.disk = Disk(image, longest_flush_seconds=LONGEST_FLUSH_SECONDS)
        self.server = DiskServer(self.disk, self.folder / "disk.socket")
        members = [Member(f"n{i + 1}", port, 2380 + i) for i, port in enumerate(free_ports(3))]
        forwards = {member.client_port: member.client_port for member in members}
        self.machine = Machine(
            guest_kernel,
            self.folder,
            nvdimm,
            self.server.path,
            forwards,
            emulated_pmem_bytes=EMULATED_PMEM_BYTES,
        )
        self.cluster = Cluster(self.machine, members)
        if self.plant == InjectedFault.ORDINARY_FILE:
            self.cluster.ring_root, self.cluster.minimum = "/run/disk/rings", "process"
        elif self.medium == "local-disk":
            self.cluster.ring_root = "/run/disk/rings"
            self.cluster.medium_flags = ("--adr-medium=local-disk", "--adr-survives-power-loss")

    def close(self) -> None:
        self.machine.cut()
        self.server.close()

    # -- machine setup and durability levels --------------------------------------------------------------------------

    def prepare(self) -> None:
        """First boot: creates the file systems and the cluster, and records each directory's durability level."""
        self.machine.boot()
        self.machine.check_output(
            "ndctl create-namespace -f -e namespace0.0 --mode=fsdax --map=mem && mkfs.ext4 -q -b 4096 /dev/pmem0"
        )
        self.machine.check_output(_MOUNTS)
        self.machine.check_output(
            "mkfs.ext4 -q -b 4096 /dev/pmem1 && mount -t ext4 -o dax=always /dev/pmem1 /run/kernel && "
            "busybox mkdir /run/kernel/ring"
        )
        self.facts["region"] = self.machine.check_output(
            "cd /sys/bus/nd/devices/region0; for file in persistence_domain deep_flush badblocks; do"
            ' echo "$file: $(cat $file)"; done; echo "dirty_shutdown files: $(ls ../nmem*/*/dirty_shutdown'
            ' 2>/dev/null | busybox wc -l)"; echo "badblocks of pmem0: $(cat /sys/block/pmem0/badblocks)"'
        )
        folders = {"pmem": "/run/pmem", "disk": "/run/disk", "emulated": "/run/kernel"}
        others = {name: ["adr", "probe", folder] for name, folder in folders.items()}
        others["weak"] = ["node", *_urls(2479, 2480), "--data-dir", "/run/disk/weak", "--adr-path", "/run/kernel/ring"]
        self.cluster.start(others)
        ended = self.cluster.wait()
        assert not ended, f"members ended at their first start: {ended}\n{self.cluster.report()}"
        codes = self.cluster.wait_for(list(others))
        self.facts |= {name: self.cluster.output(name) for name in folders}
        self._check_levels()
        weak = f"exit code {codes['weak']}: {self.cluster.output('weak')}"
        refused = codes["weak"] == EXIT_DURABILITY and "durability level kernel" in weak
        self._expect(refused, "emulated memory was not refused", weak)
        self.facts["emulated, --minimum-durability power"] = weak

    def _check_levels(self) -> None:
        self.facts["described"] = ", ".join(map(self.cluster.described_level, self.cluster.members))
        self.facts["measured"] = ", ".join(map(self.cluster.measured_level, self.cluster.members))
        if self.plant != InjectedFault.ORDINARY_FILE:
            described = ", ".join([f"power/{self.medium}"] * 3)
            self._expect(self.facts["described"] == described, "Describe", self.facts["described"])
            self._expect(self.facts["measured"] == ", ".join(["power"] * 3), "metrics", self.facts["measured"])
        self._expect(
            "buffer:      level power" in self.facts["pmem"], "the DAX folder is not at level power", self.facts["pmem"]
        )
        self._expect("MAP_SYNC:             yes" in self.facts["pmem"], "MAP_SYNC was refused", self.facts["pmem"])
        self._expect("level kernel" in self.facts["emulated"], "memmap= is not level kernel", self.facts["emulated"])
        self._expect("buffer:      level process" in self.facts["disk"], "the disk is DAX", self.facts["disk"])

    def refused_outside(self) -> None:
        """Checks that a member refuses to start on the host's own file system, which is below level `power`."""
        ring = self.folder / "outside"
        ring.mkdir()
        command = [
            RAFTKV,
            "node",
            "--data-dir",
            str(self.folder / "outside-data"),
            "--adr-path",
            str(ring),
            *_urls(*free_ports(2)),
        ]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        self.facts["outside"] = f"exit code {done.returncode}: {done.stderr.strip()}"
        self._expect(done.returncode == EXIT_DURABILITY, "not refused outside", self.facts["outside"])

    def _expect(self, holds: bool, what: str, seen: str) -> None:
        if not holds:
            self.findings.append(f"{what}:\n{seen}")

    # -- rounds -------------------------------------------------------------------------------------------------------

    def cut(self) -> Round:
        """Runs one round: load, power cut, boot, recovery and check."""
        began = time.monotonic()
        load = Load(self.history, self.cluster.ports, WRITERS, len(self.rounds) + 1)
        if self.plant == InjectedFault.LYING_DISK:
            self.disk.flushes = Flushes.IGNORED
        load.start()
        wait_for_answers(load, MIN_ACKNOWLEDGED_WRITES, START_SECONDS)
        time.sleep(self.rng.uniform(0.0, MAX_LOAD_SECONDS))
        loss = self.server.cut(self.rng, self.machine.cut)
        load.stop()
        this = Round(load.answered(), loss)
        self.rounds.append(this)
        try:
            self.machine.boot()
            self.machine.check_output(_MOUNTS)
        except GuestFailed as error:
            this.damage = str(error)
            return this
        self.cluster.drain_interval = self.rng.choice(DRAIN_INTERVALS)
        self.cluster.start()
        this.refused = self.cluster.wait()
        if not this.refused:
            self._check(this)
        this.seconds = time.monotonic() - began
        return this

    def _check(self, this: Round) -> None:
        for member in self.cluster.members:
            recovery = self.cluster.recovery(member)
            this.rows[recovery.row] += 1
            this.replayed += recovery.replayed
            this.torn_tails += recovery.torn_tail_bytes > 0
            # Read linearizably first. After that, the member's local state must also contain every write.
            for serializable in (False, True):
                found = contents(member.client_port, serializable=serializable)
                this.problems += [f"{member.name}: {one}" for one in self.history.problems(found)]
        this.checked = self.history.keys_checked

    def clean_reboot(self) -> None:
        """Checks D9: a clean stop leaves nothing to recover, and the next start creates a new generation (row 8)."""
        codes = self.cluster.stop()
        self._expect(set(codes.values()) == {0}, "a clean stop ended otherwise", str(codes))
        self.machine.power_off()
        self.server.cut(self.rng)
        self.machine.boot()
        self.machine.check_output(_MOUNTS)
        self.cluster.start()
        ended = self.cluster.wait()
        self._expect(not ended, "after a clean stop", f"{ended}\n{self.cluster.report()}")
        if ended:
            return
        last = Round(0, Loss(0, 0))
        self._check(last)
        self.findings += last.problems
        self._expect(last.rows == Counter({8: 3}), "not row 8 after a clean stop", str(last.rows))
        self._expect(last.replayed == 0, "records replayed after a clean stop", str(last.replayed))
        self.facts["clean reboot"] = f"row 8 on {last.rows[8]} members, {last.replayed} records replayed"

    def outdated_memory(self) -> None:
        """Checks that no member starts on an image of the NVDIMM that lacks acknowledged writes."""
        load = Load(self.history, self.cluster.ports, WRITERS, len(self.rounds) + 1)
        load.start()
        wait_for_answers(load, MIN_ACKNOWLEDGED_WRITES, START_SECONDS)
        image = self.folder / "nvdimm.outdated"
        self.machine.copy_nvdimm(image)
        for member in self.cluster.members:
            self._wait_for_later_drain(member)
        self.server.cut(self.rng, self.machine.cut)
        load.stop()
        shutil.copyfile(image, self.machine.nvdimm)
        self.machine.boot()
        self.machine.check_output(_MOUNTS)
        self.cluster.start()
        names = [member.name for member in self.cluster.members]
        codes = self.cluster.wait() and self.cluster.wait_for(names)
        self.facts["outdated NVDIMM"] = f"exit codes {codes}"
        self._expect(codes == dict.fromkeys(names, EXIT_CORRUPT), "an outdated NVDIMM", self.cluster.report())

    def _wait_for_later_drain(self, member: Member) -> None:
        """Waits until the member's disk has a record that was appended after this call began."""
        deadline = time.monotonic() + START_SECONDS
        for _ in range(3):  # The first drain may have begun earlier, and the last one may lack its manifest.
            drained = self.cluster.metric(member, "adr_drain_bytes_total")
            while self.cluster.metric(member, "adr_drain_bytes_total") == drained:
                assert time.monotonic() < deadline, f"{member.name} does not drain its log buffer"
                time.sleep(0.1)

    # -- results ------------------------------------------------------------------------------------------------------

    @property
    def lost(self) -> int:
        return sum(len(one.problems) for one in self.rounds)

    @property
    def refused(self) -> int:
        return sum(len(one.refused) for one in self.rounds)

    def failures(self) -> list[str]:
        """Returns all failures. After a cut at level `power`, every member must start and recover by row 13."""
        failures = list(self.findings)
        for number, one in enumerate(self.rounds, 1):
            failures += [f"cut {number}: {problem}" for problem in one.problems]
            failures += [f"cut {number}: {name} refused with {code}" for name, code in one.refused.items()]
            failures += [f"cut {number}: the machine does not come up again: {one.damage}"] if one.damage else []
            if not one.refused and set(one.rows) - {13}:
                failures.append(f"cut {number}: recovered by rows {dict(one.rows)}")
        if self.server.failure is not None:
            failures.append(f"the disk failed: {self.server.failure!r}")
        return failures

    def table(self) -> str:
        head = "| cut | acknowledged | checked | lost | refused | row | replayed | torn tails | unflushed (lost) | s |"
        lines = [head, "| --- " * 10 + "|"]
        for number, one in enumerate(self.rounds, 1):
            rows = ", ".join(f"{row} ({count})" for row, count in sorted(one.rows.items())) or "-"
            refused = ", ".join(f"{name}: {code}" for name, code in one.refused.items()) or "0"
            lines.append(
                f"| {number} | {one.answered} | {one.checked} | {len(one.problems)} | {refused} | {rows} "
                f"| {one.replayed} | {one.torn_tails} | {one.loss.unflushed_sectors} ({one.loss.lost_sectors}) "
                f"| {one.seconds:.0f} |"
            )
        return "\n".join(lines)

    def summary(self) -> str:
        checked = sum(one.checked for one in self.rounds)
        rows = sum((one.rows for one in self.rounds), Counter[int]())
        return (
            f"cuts {len(self.rounds)}, boots {self.machine.boots}, writes acknowledged {self.history.answers}, "
            f"keys checked {checked} (each on 3 members, twice), lost {self.lost}, refused {self.refused}, "
            f"recovered by row {dict(rows)}, torn tails {sum(one.torn_tails for one in self.rounds)}, records replayed "
            f"{sum(one.replayed for one in self.rounds)}, flushes of the disk {self.disk.flush_count}, seed {self.seed}"
        )


def _urls(client_port: int, peer_port: int) -> list[str]:
    """Returns listen flags for a member that is expected to refuse to start.

    It needs its own ports, because it listens before it checks its directories.
    """
    urls = ("--listen-client-urls", f"http://127.0.0.1:{client_port}")
    return [*urls, "--listen-peer-urls", f"http://127.0.0.1:{peer_port}"]


def run(
    cuts: int, seed: int, plant: InjectedFault, say: Callable[[str], object] = print, medium: str = "pmem"
) -> Trial:
    """Runs the whole test. With an injected bug, stops as soon as the bug is detected."""
    folder = Path(tempfile.mkdtemp(prefix="raftkv-dax-"))
    trial = None
    try:
        trial = Trial(folder, seed, plant, medium)
        trial.refused_outside()
        trial.prepare()
        say(f"levels inside: {trial.facts['described']} (Describe), {trial.facts['measured']} (metrics)")
        for number in range(1, cuts + 1):
            this = trial.cut()
            say(
                f"cut {number}: {this.answered} acknowledged, {this.checked} checked, {len(this.problems)} lost, "
                f"refused {this.refused}{', file system damaged' if this.damage else ''}, "
                f"rows {dict(this.rows)}, {this.seconds:.0f} s"
            )
            if this.problems or this.refused or this.damage:
                break
        else:
            if plant == InjectedFault.NONE:
                trial.clean_reboot()
                if medium == "pmem" and not trial.findings:
                    trial.outdated_memory()
        return trial
    finally:
        if trial is not None:
            trial.close()
        shutil.rmtree(folder, ignore_errors=True)


def main() -> int:
    """Returns 0 on success, 1 on a failure or an undetected injected bug, and 77 if a prerequisite is missing."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--cuts", type=int, default=20)
    parser.add_argument("--seed", type=int, default=None, help="of the moments and of what the disk drops")
    parser.add_argument("--plant", type=InjectedFault, choices=list(InjectedFault), default=InjectedFault.NONE)
    parser.add_argument("--medium", choices=("pmem", "local-disk"), default="pmem", help="of the log buffers")
    chosen = parser.parse_args()
    if chosen.medium != "pmem" and chosen.plant not in (InjectedFault.NONE, InjectedFault.LYING_DISK):
        parser.error(f"--plant {chosen.plant} requires --medium pmem")
    # Exit through the `finally` blocks, so that the machine is stopped and its files are removed.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    seed = chosen.seed if chosen.seed is not None else random.SystemRandom().randrange(1 << 32)
    try:
        trial = run(chosen.cuts, seed, chosen.plant, medium=chosen.medium)
    except Unavailable as error:
        print(f"test-dax: skipped: {error}")
        return EXIT_UNAVAILABLE
    for name, text in trial.facts.items():
        print(f"[{name}]\n{text.rstrip()}")
    print(trial.table())
    print(trial.summary())
    failures = trial.failures()
    if chosen.plant != InjectedFault.NONE:
        damaged = sum(bool(one.damage) for one in trial.rounds)
        found = trial.lost or trial.refused or damaged
        print(
            f"plant {chosen.plant}: {'found' if found else 'NOT FOUND'}: lost {trial.lost}, refused {trial.refused}, "
            f"file system damaged {damaged}"
        )
        for failure in failures[:10]:
            print(f"  {failure}")
        return 0 if found else 1
    for failure in failures:
        print(f"FAILED: {failure}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
