"""Each row of the startup decision table, on real files. A refusal names its cause and changes no file."""

from __future__ import annotations

import errno
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from raftkv_node.adr.errors import EXIT_DURABILITY, DurabilityTooLow, Refusal, Unusable
from raftkv_node.adr.files import DIRECTORY_MODE, Files
from raftkv_node.adr.level import Level
from raftkv_node.adr.manifest import MANIFEST_FILE, State
from raftkv_node.adr.options import Identity
from raftkv_node.adr.ring_log import RingLog
from raftkv_node.adr.segments import SEGMENT_HEADER_BYTES, decode_header, encode_header, segment_name

from tests.support.adr.harness import MEMBER, Member, append_durably, contents, entries
from tests.support.adr.refusals import EXITS, CopyAtPrepared, assert_refused, old_disk
from tests.support.adr.sysfs import Sysfs


def write_and_close(member: Member, count: int = 3, *, clean: bool, drain: bool = False) -> None:
    """Opens the log, appends a few entries and closes it."""
    log, recovered = member.open()
    append_durably(log, entries(1, recovered.last_index + 1, count))
    if drain:
        assert isinstance(log, RingLog)
        log.drain()
    log.close(clean=clean)


def test_row_1_log_buffer_of_another_member_is_rejected_unchanged(member: Member) -> None:
    write_and_close(member, clean=False)
    other = member.options()
    other_identity = Identity(
        other.identity.cluster_id, MEMBER + 1, other.identity.number, b"\x08" * 16, "default", "demo"
    )
    elsewhere = member.folder / "other"
    elsewhere.mkdir()
    changed = member.options(data_dir=elsewhere, identity=other_identity)
    assert_refused(member, 1, Refusal.MISMATCH, "belongs to member", changed)


def test_row_1_foreign_log_buffer_is_reported_before_a_missing_manifest(member: Member) -> None:
    write_and_close(member, clean=False)
    path = member.rings()[0].path
    shutil.copy(path, path.with_name("z.ring"))
    foreign = path.with_name("z.ring")
    header = member.rings()[0].header
    with foreign.open("r+b") as file:
        file.write(replace(header, cluster_id=1, sequence=header.sequence + 2).encode())
    (member.data / MANIFEST_FILE).unlink()
    assert_refused(member, 1, Refusal.MISMATCH)


@pytest.mark.parametrize("manifest", [None, b"", b"{}\ncrc32c 00000000\n", b"\xff\x00garbage"])
@pytest.mark.parametrize("beside", ["segments", "backend"])
def test_row_2_a_log_or_backend_without_a_manifest_is_corrupt(
    either: Member, manifest: bytes | None, beside: str
) -> None:
    write_and_close(either, clean=True)
    path = either.data / MANIFEST_FILE
    path.unlink()
    if manifest is not None:
        path.write_bytes(manifest)
    if beside == "backend":
        shutil.rmtree(either.data / "wal")
        (either.data / "db").write_bytes(b"backend")
    assert_refused(either, 2, Refusal.CORRUPT, "manifest")


def test_row_2_a_flipped_bit_of_the_manifest_is_found(either: Member) -> None:
    write_and_close(either, clean=True)
    path = either.data / MANIFEST_FILE
    good = path.read_bytes()
    for at in range(0, len(good), 37):
        path.write_bytes(good[:at] + bytes([good[at] ^ 4]) + good[at + 1 :])
        assert_refused(either, 2, Refusal.CORRUPT)


def test_row_3_empty_data_directory_is_reported_as_disk_loss_if_the_log_buffer_still_exists(member: Member) -> None:
    write_and_close(member, clean=True)
    shutil.rmtree(member.data)
    member.make()
    (member.data / "identity.json").write_text("identity")
    assert_refused(member, 3, Refusal.MISMATCH, "disk was lost")


def test_row_4_directory_with_only_an_identity_file_starts_a_new_log(either: Member) -> None:
    (either.data / "identity.json").write_text("identity")
    (either.data / "wal").mkdir(mode=DIRECTORY_MODE)
    log, recovered = either.open()
    assert (recovered.row, recovered.fresh, recovered.generation) == (4, True, 1)
    log.close()


@pytest.mark.parametrize("clean", [True, False])
def test_row_5_data_directory_older_than_the_log_buffer_is_rejected(member: Member, clean: bool) -> None:
    write_and_close(member, clean=clean)
    with old_disk(member):
        write_and_close(member, clean=False)
    assert_refused(member, 5, Refusal.MISMATCH, "older")


def test_row_5_data_directory_copied_during_an_earlier_startup_is_rejected(member: Member) -> None:
    copy = member.folder / "copy"
    log, _ = member.open(files=CopyAtPrepared(member.data, copy))
    log.close(clean=False)
    write_and_close(member, clean=False)
    shutil.rmtree(member.data)
    copy.rename(member.data)
    assert_refused(member, 5, Refusal.MISMATCH)


def test_row_6_log_buffer_with_same_generation_but_different_uuid_is_rejected(member: Member) -> None:
    write_and_close(member, clean=True)
    kept = member.folder / "kept.ring"
    with old_disk(member):
        write_and_close(member, clean=True)
        shutil.move(member.rings()[0].path, kept)
    write_and_close(member, clean=True)
    shutil.move(kept, member.ring_directory / "kept.ring")
    assert_refused(member, 6, Refusal.MISMATCH, "histories differ")


def test_row_7_data_directory_copied_during_startup_is_rejected_if_the_log_buffer_has_later_writes(
    member: Member,
) -> None:
    copy = member.folder / "copy"
    log, _ = member.open(files=CopyAtPrepared(member.data, copy))
    append_durably(log, entries(1, 1, 2))
    log.close(clean=False)
    shutil.rmtree(member.data)
    copy.rename(member.data)
    assert member.manifest().state == State.PREPARED
    assert_refused(member, 7, Refusal.MISMATCH, "older")


@pytest.mark.parametrize("ring", ["kept", "gone", "moved"])
def test_row_8_start_after_a_clean_shutdown_needs_no_log_buffer(member: Member, ring: str) -> None:
    write_and_close(member, clean=True)
    if ring == "gone":
        member.rings()[0].path.unlink()
    if ring == "moved":
        member.machine.name, member.machine.file_system = "host-b", "uuid:elsewhere"
        shutil.rmtree(member.ring_directory)
    log, recovered = member.open()
    assert (recovered.row, recovered.generation, recovered.last_index) == (8, 2, 3)
    log.close()
    assert len(member.rings()) == 1, "files of older generations are deleted"


def test_row_8_log_generation_number_of_an_interrupted_startup_is_not_reused(member: Member) -> None:
    write_and_close(member, clean=True)
    copy = member.folder / "copy"
    log, _ = member.open(files=CopyAtPrepared(member.data, copy))
    log.close(clean=False)
    prepared = member.manifest()
    shutil.rmtree(member.data)
    copy.rename(member.data)
    for path in member.ring_directory.iterdir():
        path.unlink()
    log, recovered = member.open()
    assert (recovered.row, recovered.last_index) == (8, 3)
    assert recovered.generation == prepared.generation + 1
    assert member.manifest().ring_uuid != prepared.ring_uuid
    log.close()


@pytest.mark.parametrize("there", [True, False])
def test_row_9_log_buffer_that_only_survives_process_crashes_is_reported_as_lost_after_a_reboot(
    member: Member, there: bool
) -> None:
    member.machine.level = Level.PROCESS
    member.changes["minimum_durability"] = Level.PROCESS
    write_and_close(member, clean=False)
    member.machine.boot = "boot-2"
    if not there:
        member.rings()[0].path.unlink()
    assert_refused(member, 9, Refusal.PROVEN_LOST, "rebooted")


def test_row_9_log_buffer_is_reported_as_lost_only_if_it_is_volatile_and_its_host_rebooted(
    member: Member,
) -> None:
    write_and_close(member, clean=False)
    member.machine.boot = "boot-2"
    log, recovered = member.open()
    assert (recovered.row, recovered.last_index) == (13, 3), "levels above process outlive a boot"
    log.close(clean=False)
    member.machine.level = Level.PROCESS
    member.changes["minimum_durability"] = Level.PROCESS
    write_and_close(member, clean=False)
    member.machine.name = "host-b"
    log, recovered = member.open()
    assert recovered.row == 13, "the host was renamed but not rebooted"
    log.close(clean=False)
    member.machine.name, member.machine.boot = "host-c", "boot-3"
    assert_refused(member, 9, Refusal.PROVEN_LOST, "host-b (now host-c) was rebooted")
    ring = member.rings()[0].path
    ring.unlink()
    assert_refused(member, 11, Refusal.ABSENT, "is on host host-b")


def test_d10_each_startup_refusal_has_its_own_exit_code_and_changes_no_file(member: Member) -> None:
    """The four failures have different remedies, so the exit code must distinguish them."""
    member.machine.shutdowns = 4
    write_and_close(member, clean=False)
    ring = member.rings()[0].path
    elsewhere = member.folder / "elsewhere"
    ring.rename(elsewhere)
    assert_refused(member, 11, Refusal.ABSENT)
    elsewhere.rename(ring)
    manifest = member.data / MANIFEST_FILE
    whole = manifest.read_bytes()
    manifest.write_bytes(b"garbage")
    assert_refused(member, 2, Refusal.CORRUPT)
    manifest.unlink()
    hidden = member.folder / "hidden"
    member.data.rename(hidden)
    member.data.mkdir(DIRECTORY_MODE)
    assert_refused(member, 3, Refusal.MISMATCH)
    member.data.rmdir()
    hidden.rename(member.data)
    manifest.write_bytes(whole)
    member.machine.shutdowns = 5
    assert_refused(member, 10, Refusal.PROVEN_LOST)
    assert len(set(EXITS.values())) == len(Refusal) == 4


def test_row_10_log_buffer_is_reported_as_lost_if_the_nvdimm_unsafe_shutdown_count_increased(member: Member) -> None:
    member.machine.shutdowns = 4
    write_and_close(member, clean=False)
    member.machine.shutdowns = 5
    assert_refused(member, 10, Refusal.PROVEN_LOST, "unsafe shutdown")


def test_row_10_unsafe_shutdown_count_is_ignored_after_a_clean_stop(member: Member) -> None:
    member.machine.shutdowns = 4
    write_and_close(member, clean=True)
    member.machine.shutdowns = 5
    write_and_close(member, clean=True)


@pytest.mark.parametrize("flag", ["flush_fail", "save_fail", "restore_fail"])
def test_row_10_an_nvdimm_failure_flag_means_data_loss_only_if_the_log_buffer_was_in_use_at_a_reboot(
    member: Member, tmp_path_factory: pytest.TempPathFactory, flag: str
) -> None:
    sysfs = Sysfs(tmp_path_factory.mktemp("sys"), member.pmem)
    member.machine.sysfs, module = sysfs.root, sysfs.bus / "nmem1" / "nfit"
    (module / "flags").write_text(f"smart_notify {flag} \n")
    assert bool(member.machine.media.failure_flags(member.pmem)) == (flag == "restore_fail"), "the count is more exact"
    (module / "dirty_shutdown").unlink()
    write_and_close(member, clean=False)
    write_and_close(member, clean=True)
    member.machine.boot = "boot-2"
    write_and_close(member, clean=False)
    member.machine.boot = "boot-3"
    assert_refused(member, 10, Refusal.PROVEN_LOST, f"(nmem1 {flag})")
    member.place = "pmem-2"
    assert_refused(member, 10, Refusal.PROVEN_LOST, f"(nmem1 {flag})")


@pytest.mark.parametrize("what", ["gone", "no mount", "other file system", "other uuid", "older", "no header"])
def test_row_11_error_for_an_absent_log_buffer_names_its_host(member: Member, what: str) -> None:
    write_and_close(member, clean=True)
    if what in ("older", "other uuid"):
        old = member.folder / "old.ring"
        with old_disk(member):
            write_and_close(member, clean=False)
            shutil.move(member.rings()[0].path, old)
    write_and_close(member, clean=False)
    path = member.rings()[0].path
    if what == "other file system":
        member.machine.file_system = "uuid:other"
    elif what == "no mount":
        shutil.rmtree(member.pmem)
    elif what == "no header":
        path.write_bytes(bytes(path.stat().st_size))
    else:
        path.unlink()
    if what == "other uuid":
        shutil.move(old, path.with_name("old.ring"))
    if what == "older":
        member.rewrite_manifest(generation=member.manifest().generation + 1)
        shutil.move(old, path.with_name("old.ring"))
    member.machine.name = "host-b"
    assert "host-a" in assert_refused(member, 11, Refusal.ABSENT, "is on host host-a")


@pytest.mark.parametrize(
    "what, says",
    [("file", "is missing in {place} on this host (host-a)"), ("mount", "was in {place} on this host (host-a)")],
)
def test_row_11_error_for_a_locally_missing_log_buffer_names_the_local_path(
    member: Member, what: str, says: str
) -> None:
    """Regression: the error was "... is on host vm and not here (vm)"."""
    write_and_close(member, clean=False)
    if what == "file":
        member.rings()[0].path.unlink()
    else:
        member.machine.file_system = "uuid:below the mount"
    assert "not here" not in assert_refused(member, 11, Refusal.ABSENT, says.format(place=member.pmem))


def test_row_12_data_directory_that_lacks_records_drained_from_the_log_buffer_is_rejected(member: Member) -> None:
    log, _ = member.open()
    assert isinstance(log, RingLog)
    append_durably(log, entries(1, 1, 2))
    log.drain()
    copy = member.folder / "copy"
    shutil.copytree(member.data, copy)
    append_durably(log, entries(1, 3, 2))
    log.drain()
    log.close(clean=False)
    shutil.rmtree(member.data)
    copy.rename(member.data)
    assert_refused(member, 12, Refusal.MISMATCH, "old copy")


@pytest.mark.parametrize("drain", [True, False])
def test_row_13_matching_log_buffer_and_disk_recover_after_a_crash(member: Member, drain: bool) -> None:
    write_and_close(member, clean=False, drain=drain)
    log, recovered = member.open()
    assert (recovered.row, recovered.last_index, recovered.generation) == (13, 3, 2)
    assert bool(recovered.replayed) == (not drain)
    log.close()


def test_disk_with_a_different_member_id_uuid_or_cluster_name_is_rejected(either: Member) -> None:
    write_and_close(either, clean=True)
    good = either.options().identity
    for change, problem in (
        ({"cluster_id": good.cluster_id + 1}, "the data directory belongs to member"),
        ({"member_id": good.member_id + 1}, "the data directory belongs to member"),
        ({"disk_uuid": bytes(16)}, "the manifest belongs to disk"),
        ({"cluster_name": "other"}, "not to default/other"),
        ({"namespace": "other"}, "not to other/demo"),
    ):
        changed = either.options(identity=replace(good, **change), adr_path=None)
        assert_refused(either, 0, Refusal.MISMATCH, problem, changed)
    either.open()[0].close()


@pytest.mark.parametrize("first_with_ring", [True, False])
def test_switch_between_log_buffer_and_disk_mode_requires_a_clean_shutdown(
    member: Member, first_with_ring: bool
) -> None:
    member.ring = first_with_ring
    write_and_close(member, clean=False)
    member.ring = not first_with_ring
    assert_refused(member, 0, Refusal.MISMATCH, "--adr-path")
    member.ring = first_with_ring
    write_and_close(member, clean=True)
    member.ring = not first_with_ring
    log, recovered = member.open()
    assert recovered.last_index == 6
    log.close()


# --- damaged files and configuration errors ---


def test_truncated_log_buffer_is_reported_as_corrupt(member: Member) -> None:
    write_and_close(member, clean=False)
    path = member.rings()[0].path
    with path.open("r+b") as file:
        file.truncate(path.stat().st_size // 2)
    assert_refused(member, 0, Refusal.CORRUPT, "has")


@pytest.mark.parametrize("where", ["header", "record", "zeros", "name", "short"])
def test_a_damaged_segment_is_reported_as_corrupt(either: Member, where: str) -> None:
    write_and_close(either, clean=True)
    segment = either.segments()[0]
    data = bytearray(segment.read_bytes())
    last = len(data.rstrip(b"\0")) - 1  # in disk mode zeros follow
    if where == "header":
        data[100] ^= 1
    elif where == "record":
        data[last] ^= 1
    elif where == "zeros":
        data[last // 64 * 64 :] = bytes(len(data) - last // 64 * 64)
    elif where == "short":
        del data[last:]
    segment.write_bytes(data)
    if where == "name":
        segment.rename(segment.with_name("garbage.seg"))
    assert_refused(either, 0, Refusal.CORRUPT)


class ReadOnly(Files):
    def create(self, path: Path) -> int:
        raise OSError(errno.EROFS, "Read-only file system", str(path))


def test_read_only_disk_is_reported_and_loses_no_data(either: Member) -> None:
    write_and_close(either, clean=False)
    before = contents(either.data)
    with pytest.raises(Unusable, match="cannot write"):
        either.open(files=ReadOnly())
    assert contents(either.data)[MANIFEST_FILE] == before[MANIFEST_FILE]
    log, recovered = either.open()
    assert recovered.last_index == 3
    log.close()


def test_startup_fails_if_the_durability_level_is_below_the_configured_minimum(either: Member) -> None:
    either.machine.level = Level.KERNEL
    either.machine.disk_level = Level.POWER if either.ring else Level.PROCESS
    for minimum in (Level.POWER, Level.POWER if either.ring else Level.KERNEL):
        with pytest.raises(DurabilityTooLow, match="weaker than the minimum") as caught:
            either.open(minimum_durability=minimum)
        assert caught.value.exit_code == EXIT_DURABILITY
        assert contents(either.folder) == {}


def test_durability_is_the_weaker_of_log_buffer_and_disk(member: Member) -> None:
    member.machine.disk_level = Level.PROCESS
    with pytest.raises(DurabilityTooLow):
        member.open()
    log, _ = member.open(minimum_durability=Level.PROCESS)
    assert log.level == Level.PROCESS
    log.close()


def test_an_unmounted_segment_directory_is_reported_as_absent_and_not_as_data_loss(either: Member) -> None:
    """Missing segments count as absent in a separate directory, and as corruption in the data directory.

    Regression: in disk mode the member started with an empty log.
    """
    drain = either.folder / "drain"
    drain.mkdir()
    either.changes["drain_dir"] = drain
    write_and_close(either, clean=False, drain=either.ring)
    either.changes["begun"] = True
    below = either.folder / "below the mount"
    drain.rename(below)
    drain.mkdir()
    assert_refused(either, 0, Refusal.ABSENT, "mount their volume there")
    drain.rmdir()
    assert_refused(either, 0, Refusal.ABSENT)
    below.rename(drain)
    log, recovered = either.open()
    assert recovered.last_index == 3
    log.close()
    drain.rename(either.data / "wal")
    del either.changes["drain_dir"]
    write_and_close(either, clean=True)
    shutil.rmtree(either.data / "wal")
    assert_refused(either, 0, Refusal.CORRUPT, "segments are missing")


def test_a_gap_before_the_newest_segment_is_reported_as_corrupt(member: Member) -> None:
    member.ring = False
    write_and_close(member, clean=False)
    last, start = member.segments()[-1], 1 << 20
    header = decode_header(last.read_bytes()[:SEGMENT_HEADER_BYTES], last)
    assert header is not None
    owner, generation, _ = header
    last.with_name(segment_name(start, generation.number)).write_bytes(encode_header(owner, generation, start))
    assert_refused(member, 0, Refusal.CORRUPT, f"the next segment begins at {start}")


def test_a_truncated_log_buffer_of_an_interrupted_start_is_abandoned_only_if_data_loss_is_accepted(
    member: Member,
) -> None:
    write_and_close(member, clean=True)
    copy = member.folder / "copy"
    member.open(files=CopyAtPrepared(member.data, copy))[0].close(clean=False)
    shutil.rmtree(member.data)
    copy.rename(member.data)
    assert member.manifest().state == State.PREPARED
    (ring,) = member.rings()
    ring.path.write_bytes(ring.path.read_bytes()[:-4096])
    assert_refused(member, 0, Refusal.CORRUPT, str(ring.path))
    log, recovered = member.open(accept_loss=True)
    log.close()
    assert recovered.last_index == 3
    assert not ring.path.exists()


@pytest.mark.parametrize("change", [{"generation": 0}, {"uuid": bytes(16)}, {"disk_uuid": bytes(16)}])
def test_row_11_a_log_buffer_that_differs_from_the_manifest_in_one_field_is_not_recovered(
    member: Member, change: dict
) -> None:
    write_and_close(member, clean=False)
    (ring,) = member.rings()
    with ring.path.open("r+b") as file:
        file.write(replace(ring.header, sequence=ring.header.sequence + 2, **change).encode())
    assert_refused(member, 11, Refusal.ABSENT)


@pytest.mark.parametrize("name", ["data/db", "data/backend/db", "log/0.seg"])
def test_row_2_a_single_file_of_an_earlier_member_prevents_a_new_log(member: Member, name: str) -> None:
    member.changes["drain_dir"], path = member.folder / "log", member.folder / name
    path.parent.mkdir(exist_ok=True)
    for file in (path, member.data / ".bashrc", member.data / "identity.json"):
        file.touch()
    assert_refused(member, 2, Refusal.CORRUPT, "no manifest")
    path.unlink()
    member.open()[0].close()
