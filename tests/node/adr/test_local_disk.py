"""A log buffer on a local disk: syncs, torn blocks, levels, loss, and manifests that earlier releases read."""

from __future__ import annotations

import contextlib
import mmap
import random
import shutil
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from raftkv_node._engine import LogCorrupt, RingFull
from raftkv_node.adr.commands import drain
from raftkv_node.adr.environment import Medium
from raftkv_node.adr.errors import DurabilityTooLow, LogFailed, Newer, Refusal, Refused, Unusable
from raftkv_node.adr.files import Files, check_format, read_document
from raftkv_node.adr.level import Level
from raftkv_node.adr.local_disk_ring import BLOCK_BYTES, LocalDiskRing
from raftkv_node.adr.log import ALARM_STALLED
from raftkv_node.adr.manifest import MANIFEST_FILE, State
from raftkv_node.adr.records import entry, hard_state
from raftkv_node.adr.ring_file import DATA_OFFSET_BYTES
from raftkv_node.adr.ring_log import DrainedLog

from tests.support.adr.faults import FaultyDisk
from tests.support.adr.harness import (
    LOCAL_DISK,
    TIMEOUT_SECONDS,
    Machine,
    Member,
    append_durably,
    contents,
    entries,
    until,
)

MIB = 1 << 20


class Gated(Files):
    """Blocks every write and sync of the files below a directory while `flowing` is not set."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory.resolve()
        self.flowing, self.blocked = threading.Event(), threading.Event()
        self.flowing.set()

    def _wait(self, fd: int) -> None:
        if not self.flowing.is_set() and Path(f"/proc/self/fd/{fd}").readlink().is_relative_to(self._directory):
            self.blocked.set()
            assert self.flowing.wait(TIMEOUT_SECONDS)

    def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> None:
        self._wait(fd)
        super().pwrite(fd, data, offset)

    def fdatasync(self, fd: int) -> None:
        self._wait(fd)
        super().fdatasync(fd)


@pytest.fixture
def local(folder: Path) -> Iterator[Member]:
    yield Member(folder, Machine(), changes=dict(LOCAL_DISK)).make()
    for descriptor in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            assert not descriptor.readlink().is_relative_to(folder), "a descriptor was leaked"


def killed_with_undrained_entries(member: Member) -> None:
    log, _ = member.open()
    append_durably(log, [hard_state(1, 0xA1, 0), *entries(1, 1, 3)])
    log.close(clean=False)


def recovered_indexes(member: Member, **changes: object) -> list[int]:
    log, recovered = member.open(**changes)
    log.close()
    return [found.index for found in recovered.entries]


def test_d4_appends_during_a_sync_do_not_block_and_are_batched_into_the_next_sync(local: Member) -> None:
    files = Gated(local.pmem)
    log, _ = local.open(files=files, stalled_after_seconds=0.01)
    reported: list[int] = []
    log.on_durable = reported.append
    durable, syncs = log.durable_lsn, log.stats()["fences"]
    files.flowing.clear()
    log.append(entries(1, 1, 1))
    assert files.blocked.wait(TIMEOUT_SECONDS)
    ends = [log.append(entries(1, index, 1)) for index in range(2, 12)]
    assert (log.durable_lsn, reported, log.read_entries(1, 12, MIB)) == (durable, [], [])
    until(lambda: "a sync of the log buffer" in log.alarms().get(ALARM_STALLED, ""))
    files.flowing.set()
    until(lambda: reported and reported[-1] >= ends[-1])
    assert log.stats()["fences"] == syncs + 2
    assert [found.index for found in log.read_entries(1, 12, MIB)] == [*range(1, 12)]
    log.close()
    assert log.buffer_sync_durations.count == 2


@pytest.mark.slow
def test_a_stalled_data_volume_delays_no_append_until_the_log_buffer_is_full(local: Member) -> None:
    files = Gated(local.data)
    log, _ = local.open(files=files, adr_size_bytes=MIB, drain_interval_seconds=0.001)
    files.flowing.clear()
    append_durably(log, entries(1, 1, 1))
    assert files.blocked.wait(TIMEOUT_SECONDS)
    with pytest.raises(RingFull):
        while True:
            append_durably(log, entries(1, log.last_index + 1, 1))
    assert log.last_index >= (MIB - DATA_OFFSET_BYTES) // BLOCK_BYTES - 1
    assert (log.pressure(), log.headroom()) == (1.0, 0)
    files.flowing.set()
    until(lambda: log.pressure() == 0)
    append_durably(log, entries(1, log.last_index + 1, 1))
    log.close()


def test_d18_damage_to_the_last_block_does_not_lose_earlier_synced_entries(local: Member) -> None:
    log, _ = local.open()
    append_durably(log, entries(1, 1, 2))
    torn_lsn = append_durably(log, entries(1, 3, 1)) - 1
    log.close(clean=False)
    with local.rings()[0].path.open("r+b") as file:
        file.seek(DATA_OFFSET_BYTES + torn_lsn // BLOCK_BYTES * BLOCK_BYTES)
        file.write(b"\xa5" * BLOCK_BYTES)
    assert recovered_indexes(local) == [1, 2]


def test_d2_a_zeroed_block_followed_by_synced_records_is_reported_as_corruption(local: Member) -> None:
    log, _ = local.open()
    lsn = append_durably(log, entries(1, 1, 2)) - 1
    append_durably(log, entries(1, 3, 1))
    log.close(clean=False)
    with local.rings()[0].path.open("r+b") as file:
        file.seek(DATA_OFFSET_BYTES + lsn // BLOCK_BYTES * BLOCK_BYTES)
        file.write(bytes(BLOCK_BYTES))
    with pytest.raises(Refused) as refused:
        local.open()
    assert refused.value.kind == Refusal.CORRUPT


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_concurrent_appends_syncs_drains_and_reads_keep_every_entry(local: Member, seed: int) -> None:
    rng, written = random.Random(seed), []
    log, _ = local.open(drain_interval_seconds=0.001, segment_size_bytes=20_000)
    lsn = 0
    while len(written) < 300:
        payload = rng.randbytes(rng.choice((0, 100, 4032, 9000, 15_000)))
        until(lambda: log.headroom() >= 2 * len(payload) + 1024)  # noqa: B023
        lsn = log.append([entry(1, len(written) + 1, 0, payload)])
        written.append(payload)
        first = max(1, len(written) - 5)
        read = [found.payload for found in log.read_entries(first, len(written) + 1, MIB)]
        assert read == written[first - 1 :][: len(read)]
    until(lambda: log.durable_lsn >= lsn)
    assert log.stats()["ring_wraps"] > 10
    log.close(clean=False)
    log, recovered = local.open()
    log.close()
    assert [found.payload for found in recovered.entries] == written


def test_a_record_larger_than_a_drain_chunk_is_drained(local: Member) -> None:
    log, _ = local.open(adr_size_bytes=4 * MIB)
    payload = random.Random(1).randbytes(MIB + 1)
    log.append([entry(1, 1, 0, payload)])
    with pytest.raises(ValueError, match="larger than half"):
        log.append([entry(1, 2, 0, bytes(2 * MIB))])
    log.close()
    log, recovered = local.open(adr_path=None)
    log.close()
    assert [found.payload for found in recovered.entries] == [payload]


@pytest.mark.parametrize("fault", ["failing_syncs", "failing_writes"])
def test_d15_a_failed_write_or_sync_fails_the_log_and_is_not_retried(local: Member, fault: str) -> None:
    files = FaultyDisk()
    log, _ = local.open(files=files)
    append_durably(log, entries(1, 1, 2))
    durable = log.durable_lsn
    setattr(files, fault, 1)
    log.append(entries(1, 3, 1))
    until(lambda: log.failed is not None)
    assert "cannot be written: Input/output error" in str(log.failed)
    with pytest.raises(LogFailed):
        log.append(entries(1, 4, 1))
    with pytest.raises(LogFailed):
        log.close()
    assert (log.durable_lsn, files.synced_again) == (durable, [])
    files.power_cut(local.folder)
    assert recovered_indexes(local) == [1, 2]


@pytest.mark.parametrize(
    ("disk", "declared", "level"),
    [
        (Level.POWER, False, Level.KERNEL),
        (Level.POWER, True, Level.POWER),
        (Level.KERNEL, True, Level.KERNEL),
        (Level.PROCESS, True, Level.PROCESS),
    ],
)
def test_d12_power_loss_durability_requires_a_durable_disk_and_the_adr_survives_power_loss_flag(
    local: Member, disk: Level, declared: bool, level: Level
) -> None:
    local.machine.disk_level = disk
    assert local.machine.probe_local_disk(local.pmem, declared).level == level
    log, _ = local.open(adr_survives_power_loss=declared, minimum_durability=Level.PROCESS)
    log.close()
    assert (log.level, log.medium) == (level, Medium.LOCAL_DISK)


def test_the_low_durability_error_names_the_adr_survives_power_loss_flag_if_it_is_unset(local: Member) -> None:
    with pytest.raises(DurabilityTooLow, match=r"--adr-survives-power-loss.*level kernel"):
        local.open(adr_survives_power_loss=False)


def test_recovery_after_a_reboot_replays_the_log_buffer_but_does_not_rule_out_a_stale_data_volume(
    local: Member,
) -> None:
    local.changes.update(adr_survives_power_loss=False, minimum_durability=Level.KERNEL)
    killed_with_undrained_entries(local)
    local.machine.boot = "boot-2"
    log, recovered = local.open(adr_medium=None)
    log.close()
    assert (recovered.row, recovered.last_index, recovered.hard_state.vote) == (13, 3, 0xA1)
    assert not recovered.ring_proof


def test_startup_without_the_adr_medium_flag_fails_instead_of_lowering_the_durability_level(local: Member) -> None:
    """The operator of release 0.2.0 mounts a hostPath buffer, but does not pass --adr-medium."""
    local.changes.update(adr_survives_power_loss=False, minimum_durability=Level.KERNEL)
    killed_with_undrained_entries(local)
    local.machine.level = Level.PROCESS  # the level of a mapped file that is not on persistent memory
    before = contents(local.folder)
    with pytest.raises(DurabilityTooLow):
        local.open(adr_medium=None)
    assert contents(local.folder) == before


@pytest.mark.parametrize("file_system", ["uuid:pmem0", "uuid:formatted-again"])
def test_startup_fails_if_an_undrained_log_buffer_is_missing(local: Member, file_system: str) -> None:
    killed_with_undrained_entries(local)
    shutil.rmtree(local.pmem)
    local.make().machine.file_system = file_system
    before = contents(local.folder)
    with pytest.raises(Refused) as absent:
        local.open()
    with pytest.raises(Refused) as in_disk_mode:
        local.open(adr_path=None)
    assert (absent.value.kind, absent.value.row, in_disk_mode.value.kind) == (Refusal.ABSENT, 11, Refusal.MISMATCH)
    assert contents(local.folder) == before


@pytest.mark.parametrize("medium", [None, Medium.LOCAL_DISK, Medium.MEMORY])
def test_an_older_copy_of_the_log_buffer_is_refused_on_every_medium(member: Member, medium: Medium | None) -> None:
    member.changes.update(adr_medium=medium, minimum_durability=Level.PROCESS)
    log, _ = member.open()
    assert isinstance(log, DrainedLog)
    append_durably(log, entries(1, 1, 2))
    path = member.rings()[0].path
    copy = path.read_bytes()
    append_durably(log, entries(1, 3, 2))
    log.drain()
    append_durably(log, entries(1, 5, 1))
    log.close(clean=False)
    path.write_bytes(copy)
    with pytest.raises(Refused, match="a restored volume") as refused:
        member.open()
    assert refused.value.kind == Refusal.CORRUPT


@pytest.mark.parametrize("medium", [None, Medium.LOCAL_DISK, Medium.MEMORY])
def test_d9_after_a_clean_shutdown_the_log_opens_on_another_host_with_any_log_buffer_medium(
    local: Member, medium: Medium | None
) -> None:
    log, _ = local.open()
    log.append(entries(1, 1, 3))
    log.close()
    shutil.rmtree(local.pmem)
    local.make().machine.name = "host-b"
    assert recovered_indexes(local, adr_medium=medium, minimum_durability=Level.PROCESS) == [1, 2, 3]


def test_older_release_rejects_the_manifest_until_the_log_buffer_is_drained(local: Member) -> None:
    path = local.data / MANIFEST_FILE
    local.open(adr_medium=None)[0].close()
    known_fields = set(read_document(path) or {})
    killed_with_undrained_entries(local)
    with pytest.raises(Newer, match=r"start release 0\.3\.0 or newer"):
        check_format(path, read_document(path) or {}, newest=1)
    assert drain(local.data, output=lambda _: None, environment=local.machine) == 0
    document = read_document(path) or {}
    assert (document["format"], document["state"], set(document)) == (1, State.CLEAN, known_fields)
    assert "local_disk" not in known_fields and local.rings()[0].header.clean
    assert recovered_indexes(local, adr_path=None) == [1, 2, 3]


def test_only_a_local_disk_log_buffer_may_exceed_100_mib_and_its_size_is_rounded_down_to_blocks(local: Member) -> None:
    local.options(adr_size_bytes=1 << 30).check()
    local.options(adr_size_bytes=1 << 30, adr_path=None).check()
    for changes in ({"adr_size_bytes": (1 << 30) + 1}, {"adr_size_bytes": 101 * MIB, "adr_medium": None}):
        with pytest.raises(Unusable, match="size"):
            local.options(**changes).check()
    local.open(adr_size_bytes=10 * BLOCK_BYTES + 640)[0].close()
    assert local.rings()[0].file_size_bytes == 10 * BLOCK_BYTES


def test_a_small_append_dirties_only_a_few_pages_of_the_preallocated_log_buffer(tmp_path: Path) -> None:
    def dirtied_bytes() -> int:
        return int(Path("/proc/self/io").read_text().partition("\nwrite_bytes:")[2].split()[0])

    log, _ = Member(tmp_path, Machine(), changes=dict(LOCAL_DISK)).make().open(adr_size_bytes=4 * MIB)
    before = dirtied_bytes()
    for index in range(1, 21):
        append_durably(log, entries(1, index, 1))
    dirtied = dirtied_bytes() - before
    log.close()
    assert dirtied <= 20 * 8 * mmap.PAGESIZE


def empty_ring(files: Files, directory: Path) -> LocalDiskRing:
    size_bytes = (path := directory / "ring").write_bytes(bytes(DATA_OFFSET_BYTES + BLOCK_BYTES))
    return LocalDiskRing(files, path, size_bytes, Mock(number=1, seed=7), 0)


def test_a_failure_to_open_the_log_buffer_leaks_no_descriptor(tmp_path: Path) -> None:
    files = Mock(open=Mock(side_effect=[7, OSError("injected")]))
    with pytest.raises(OSError, match="injected"):
        empty_ring(files, tmp_path)
    files.close.assert_called_once_with(7)


def test_d15_the_log_buffer_rejects_further_writes_after_a_failed_sync(tmp_path: Path) -> None:
    disk = FaultyDisk()
    disk.failing_syncs = 1
    with contextlib.closing(empty_ring(disk, tmp_path)) as ring:
        for header in (b"first", b"second"):
            with pytest.raises(LogFailed, match="Input/output error"):
                ring.store_header(0, header)
    assert b"second" not in contents(tmp_path)["ring"]


def test_draining_a_zeroed_block_of_the_log_buffer_reports_corruption(tmp_path: Path) -> None:
    with contextlib.closing(empty_ring(Files(), tmp_path)) as ring, pytest.raises(LogCorrupt, match="record at LSN 0"):
        ring.copy_out(0, BLOCK_BYTES, 512)
