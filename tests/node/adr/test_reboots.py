"""Which reboots, host changes and copied files make a member lose its log.

In each case a member is killed with records in its log buffer. Then the host, disk or buffer changes. The last column
is the decision table row for the next start. Row 13 means recovery without loss.
"""

from __future__ import annotations

import dataclasses
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from raftkv_node.adr import environment as levels
from raftkv_node.adr.disk_durability import Disks
from raftkv_node.adr.environment import Environment, file_system_identity
from raftkv_node.adr.errors import Refused
from raftkv_node.adr.level import Level
from raftkv_node.adr.ring_directories import wipe
from raftkv_node.adr.ring_log import RingLog

from tests.support.adr.harness import Machine, Member, append_durably, contents, entries

Change = Callable[[Member], None]
UUID, OTHER = "uuid:8d41a7c02b6f4f0e9a3f6f1f0f5b7c11", "uuid:00000000000000000000000000000002"


def changed(**fields: object) -> Change:
    """Returns a change that sets these attributes of the host."""

    def change(member: Member) -> None:
        for name, value in fields.items():
            setattr(member.machine, name, value)

    return change


def all_of(*changes: Change) -> Change:
    def change(member: Member) -> None:
        for one in changes:
            one(member)

    return change


def delete_ring(member: Member) -> None:
    member.rings()[0].path.unlink()


def mounted_elsewhere(member: Member) -> None:
    """Mounts the same file system at another path and configures that path."""
    old = member.pmem
    member.place = "mounted"
    old.rename(member.pmem)


def with_header(**fields: object) -> Change:
    """Returns a change that sets these fields of the ring header."""

    def change(member: Member) -> None:
        ring = member.rings()[0]
        header = dataclasses.replace(ring.header, sequence=ring.header.sequence + 1, **fields)  # type: ignore[arg-type]
        with ring.path.open("r+b") as file:
            file.seek(header.sequence % 2 * 4096)
            file.write(header.encode())

    return change


rebooted = changed(boot="boot-2")
renamed = changed(name="host-z")
POWER, KERNEL, PROCESS = Level.POWER, Level.KERNEL, Level.PROCESS

ORDINARY = [
    ("the process was killed", "ext4", UUID, POWER, all_of(), 13),
    ("the process was killed, in memory only", "tmpfs", "tmpfs:boot-1:0:30", PROCESS, all_of(), 13),
    ("a reboot", "ext4", UUID, POWER, rebooted, 13),
    ("a warm reboot with emulated memory", "ext4", UUID, KERNEL, rebooted, 13),
    ("a reboot into a kernel that tells uuids", "ext4", "type:ext4", POWER, changed(boot="2", file_system=UUID), 13),
    ("... and into the old one again", "ext4", UUID, POWER, changed(boot="2", file_system="type:ext4"), 13),
    ("the same with xfs", "xfs", "type:xfs", POWER, changed(boot="2", file_system=UUID), 13),
    ("... and back", "xfs", UUID, POWER, changed(boot="2", file_system="type:xfs"), 13),
    ("a kernel that tells none, twice", "xfs", "type:xfs", POWER, rebooted, 13),
    ("a host that was renamed", "ext4", UUID, POWER, renamed, 13),
    ("a host that was renamed, in memory only", "tmpfs", "tmpfs:boot-1:0:30", PROCESS, renamed, 13),
    ("renamed and rebooted", "ext4", UUID, POWER, all_of(renamed, rebooted), 13),
    ("renamed, and another kernel", "ext4", "type:ext4", POWER,
     all_of(renamed, changed(boot="2", file_system=UUID)), 13),
    ("a mount at another path", "ext4", UUID, POWER, mounted_elsewhere, 13),
    ("... after a reboot into another kernel", "ext4", "type:ext4", POWER,
     all_of(mounted_elsewhere, changed(boot="2", file_system=UUID)), 13),
]  # fmt: skip
LOST = [
    ("an ordinary file, and a reboot", "ext4", UUID, PROCESS, rebooted, 9),
    ("... into another kernel", "ext4", "type:ext4", PROCESS, changed(boot="2", file_system=UUID), 9),
    ("... under a new name", "ext4", UUID, PROCESS, all_of(renamed, rebooted), 9),
    ("... and another kernel", "ext4", "type:ext4", PROCESS, all_of(renamed, changed(boot="2", file_system=UUID)), 9),
    ("tmpfs, and a reboot", "tmpfs", "tmpfs:boot-1:0:30", PROCESS,
     all_of(delete_ring, changed(boot="2", file_system="tmpfs:2:0:30")), 9),
    ("a platform that could not save the memory", "ext4", UUID, POWER, all_of(rebooted, changed(shutdowns=5)), 10),
    ("... under a new name", "ext4", UUID, POWER, all_of(renamed, rebooted, changed(shutdowns=5)), 10),
    ("... and another kernel", "ext4", "type:ext4", POWER, changed(boot="2", file_system=UUID, shutdowns=5), 10),
]  # fmt: skip
ABSENT = [
    ("the ring is gone", "ext4", UUID, POWER, delete_ring, 11),
    ("another host, without the ring", "tmpfs", "tmpfs:boot-1:0:30", PROCESS,
     all_of(delete_ring, renamed, changed(boot="2", file_system="tmpfs:2:0:30")), 11),
    ("another host with a higher count", "ext4", UUID, POWER,
     all_of(delete_ring, renamed, changed(boot="2", file_system=OTHER, shutdowns=9)), 11),
    ("a copy on another file system", "ext4", UUID, POWER, changed(file_system=OTHER), 11),
    ("... of another host", "ext4", UUID, POWER, all_of(renamed, changed(boot="2", file_system=OTHER)), 11),
    ("... in memory only", "ext4", UUID, PROCESS, all_of(renamed, changed(boot="2", file_system=OTHER)), 11),
    ("a copy on another type", "ext4", "type:ext4", POWER, changed(file_system="type:xfs", kind="xfs"), 11),
    ("... that has a uuid", "ext4", "type:ext4", POWER, changed(file_system=UUID, kind="xfs"), 11),
    ("a copy of another member's disk", "ext4", "type:ext4", POWER,
     all_of(with_header(disk_uuid=b"\x09" * 16), changed(file_system=UUID)), 11),
    ("another ring of this generation", "ext4", "type:ext4", POWER,
     all_of(with_header(uuid=b"\x09" * 16), changed(file_system=UUID)), 11),
    ("a ring of an older generation", "ext4", "type:ext4", POWER,
     all_of(with_header(generation=0), changed(file_system=UUID)), 11),
]  # fmt: skip


@pytest.mark.parametrize(
    "kind, recorded, level, change, row",
    [pytest.param(*case, id=name) for name, *case in (*ORDINARY, *LOST, *ABSENT)],
)
def test_killed_member_recovers_after_a_host_change_only_with_its_log_buffer(
    member: Member, kind: str, recorded: str, level: Level, change: Change, row: int
) -> None:
    member.machine = Machine(level=level, file_system=recorded, kind=kind, shutdowns=4)
    member.changes["minimum_durability"] = Level.PROCESS
    log, _ = member.open()
    assert isinstance(log, RingLog)
    append_durably(log, entries(1, 1, 3))
    log.close(clean=False)
    change(member)
    before = contents(member.folder)
    if row != 13:
        with pytest.raises(Refused) as caught:
            member.open()
        assert caught.value.row == row, str(caught.value)
        assert contents(member.folder) == before
        return
    log, recovered = member.open()
    assert (recovered.row, recovered.last_index, recovered.replayed > 0) == (13, 3, True)
    log.close(clean=False)


@pytest.mark.parametrize("before, after", [("", ""), ("", "boot-1"), ("boot-1", "")])
@pytest.mark.parametrize(
    "kind, level, has_ring, change, row",
    [
        pytest.param("ext4", PROCESS, False, all_of(), 13, id="disk mode"),
        pytest.param("ext4", POWER, True, all_of(), 13, id="persistent memory"),
        pytest.param("ext4", PROCESS, True, all_of(), 9, id="ordinary file"),
        pytest.param("tmpfs", PROCESS, True, all_of(), 13, id="tmpfs"),
        pytest.param("tmpfs", PROCESS, True, delete_ring, 9, id="empty tmpfs"),
        pytest.param("tmpfs", PROCESS, True, with_header(uuid=b"\x09" * 16), 9, id="another uuid"),
        pytest.param("tmpfs", PROCESS, True, with_header(generation=0), 9, id="older generation"),
        pytest.param("tmpfs", PROCESS, True, changed(file_system="tmpfs::0:31"), 9, id="copy on another tmpfs"),
    ],
)
def test_an_unknown_boot_counts_as_a_reboot_unless_a_tmpfs_still_has_the_log_buffer(
    member: Member, before: str, after: str, kind: str, level: Level, has_ring: bool, change: Change, row: int
) -> None:
    def machine(boot: str) -> Machine:
        identity = f"tmpfs:{boot}:0:30" if kind == "tmpfs" else UUID
        return Machine(boot=boot, level=level, disk_level=level, kind=kind, file_system=identity)

    member.machine, member.ring = machine(before), has_ring
    member.changes["minimum_durability"] = Level.PROCESS
    log, _ = member.open()
    append_durably(log, entries(1, 1, 3))
    log.close(clean=False)
    member.machine = machine(after)
    change(member)
    if row == 13:
        log, recovered = member.open()
        log.close()
        assert (recovered.row, recovered.last_index) == (13, 3)
    else:
        with pytest.raises(Refused, match="boot ID is unknown") as caught:
            member.open()
        assert caught.value.row == row


def test_only_a_missing_boot_id_is_unknown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv_node.util.boot.BOOT_ID_FILE", tmp_path / "boot_id")
    assert Environment().boot_id() == ""
    (tmp_path / "boot_id").mkdir()
    with pytest.raises(IsADirectoryError):
        Environment().boot_id()


@pytest.mark.parametrize("first, then", [("type:ext4", UUID), (UUID, "type:ext4")])
def test_outdated_copy_of_the_data_directory_is_rejected_even_if_the_file_system_id_format_changes(
    member: Member, first: str, then: str
) -> None:
    """Row 12: the file system ID does not indicate the age of the volume."""
    member.machine.file_system = first
    log, _ = member.open()
    assert isinstance(log, RingLog)
    append_durably(log, entries(1, 1, 2))
    log.drain()
    shutil.copytree(member.data, member.folder / "copy")
    append_durably(log, entries(1, 3, 2))
    log.drain()
    log.close(clean=False)
    shutil.rmtree(member.data)
    (member.folder / "copy").rename(member.data)
    member.machine.file_system = then
    with pytest.raises(Refused) as caught:
        member.open()
    assert caught.value.row == 12


@pytest.mark.parametrize("recorded, found", [("type:ext4", UUID), (UUID, "type:ext4")])
def test_previous_log_buffer_directory_is_recognized_when_the_file_system_id_format_changes(
    member: Member, recorded: str, found: str
) -> None:
    """The killed member restarts with another persistent memory directory and another kernel."""
    member.machine.file_system = recorded
    log, _ = member.open()
    append_durably(log, entries(1, 1, 3))
    log.close(clean=False)
    former = member.ring_directory
    member.place = "pmem-2"
    member.machine.boot, member.machine.file_system = "boot-2", found
    log, recovered = member.open()
    assert (recovered.row, recovered.last_index) == (13, 3)
    assert not former.exists(), "the previous directory is deleted"
    log.close()
    options = member.options()
    member.rewrite_manifest(file_system=recorded, adr_path=str(member.pmem))
    cluster = options.identity.cluster_id, options.identity.number
    wipe(options.files, member.data, options.segment_folder, member.folder / "pmem", cluster, member.machine)
    assert not member.rings(), "a retired member leaves no log buffer"


def test_file_system_id_format_is_compatible_with_earlier_releases(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a rollback the older release compares the exact string: the UUID if available, otherwise the type."""
    environment = Environment()
    boot = environment.boot_id()
    disks = Disks(environment.sysfs, tmp_path / "mountinfo")
    device = disks.device_of(tmp_path)
    (tmp_path / "mountinfo").write_text(f"1 1 {device} / / rw - ext4 /dev/sda1 rw\n")
    monkeypatch.setattr(levels, "_uuid_by_ioctl", lambda folder: None)
    monkeypatch.setattr(levels, "_uuid_by_udev", lambda source: None)
    assert file_system_identity(tmp_path, boot, disks) == ("type:ext4", "ext4")
    monkeypatch.setattr(levels, "_uuid_by_ioctl", lambda folder: UUID.removeprefix("uuid:"))
    assert file_system_identity(tmp_path, boot, disks) == (UUID, "ext4")
    (tmp_path / "mountinfo").write_text(f"1 1 {device} / / rw - ext4 /dev/sdb1 rw\n")
    assert file_system_identity(tmp_path, boot, disks) == (UUID, "ext4"), "device names can change at each boot"
