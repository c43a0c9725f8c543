"""The space that a process may use, and the size of the ballast (D25, D27)."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest
from raftkv_node.adr import free_space
from raftkv_node.adr.disk_durability import Mount
from raftkv_node.adr.files import Files
from raftkv_node.adr.free_space import Usage
from raftkv_node.adr.volume import Volume
from raftkv_node.server.space.budget import Space, budget_of

MIB = 1 << 20
HOST_IDS, ROOTLESS_IDS = "0 0 4294967295", "0 1000 1"


@pytest.mark.parametrize(
    ("kind", "options", "user", "capabilities", "ids", "may_use"),
    [
        ("ext4", (), 0, 0, HOST_IDS, True),
        ("ext4", (), 5, 0, HOST_IDS, False),
        ("ext4", ("resuid=5",), 5, 0, HOST_IDS, True),
        ("ext4", ("resuid=5",), 0, 0, HOST_IDS, False),
        ("ext4", ("resgid=7",), 5, 0, HOST_IDS, True),
        ("ext4", (), 5, 1 << 24, HOST_IDS, True),
        ("ext4", (), 0, 1 << 24, ROOTLESS_IDS, False),
        ("btrfs", (), 0, 1 << 24, HOST_IDS, False),
        ("nfs4", (), 0, 1 << 24, HOST_IDS, False),
    ],
)
def test_d25_only_some_processes_may_use_reserved_blocks(tmp_path, kind, options, user, capabilities, ids, may_use):
    (tmp_path / "status").write_text(f"Uid:\t9 9 9 {user}\nGid:\t0 0 0 0\nGroups:\t7\nCapEff:\t{capabilities:016x}\n")
    (tmp_path / "uid_map").write_text(ids)
    assert free_space.may_use_reserve(Mount(kind, "", "", options), tmp_path) == may_use


@pytest.mark.parametrize("may_use", [True, False])
def test_d25_reserved_blocks_are_room_for_data_but_not_for_the_ballast(tmp_path, monkeypatch, may_use):
    found = SimpleNamespace(f_blocks=40 << 10, f_bfree=2048, f_bavail=0, f_frsize=MIB)
    monkeypatch.setattr(os, "statvfs", lambda _path: found)
    monkeypatch.setattr(free_space, "may_use_reserve", lambda _mount: may_use)
    volume = Volume(tmp_path)
    volume.adjust_ballast(0, may_grow=True)
    assert has_room(volume) == may_use
    assert (Files().free_bytes(tmp_path), volume.ballast_bytes()) == (2032 * MIB * may_use, 0)


def has_room(volume: Volume) -> bool:
    usage, ballast_bytes = volume.measure()
    return budget_of(Space(volume.unit_bytes(usage), usage.free_bytes + ballast_bytes)).growth_bytes > 0


class SharedVolume(Volume):
    """One member's view of a file system of 1 GiB, whose files have the given `sizes`."""

    def __init__(self, sizes: dict[object, int]) -> None:
        super().__init__(Path())
        self.sizes = sizes

    def usage(self) -> Usage:
        return Usage(1024 * MIB, 1024 * MIB - sum(self.sizes.values()))

    def ballast_bytes(self) -> int:
        return self.sizes.get(self, 0)

    def _resize(self, size_bytes: int) -> None:
        self.sizes[self] = size_bytes


@pytest.mark.parametrize("members", [1, 7, 50])
def test_d27_ballasts_never_fill_a_shared_volume(members):
    sizes = {}
    volumes = [SharedVolume(sizes) for _ in range(members)]
    for volume in 5 * volumes:
        usage, held_bytes = volume.measure()
        volume.adjust_ballast(0, may_grow=True)
        assert volume.ballast_bytes() <= max(held_bytes, (usage.free_bytes + held_bytes) // 4)
    assert all(map(has_room, volumes))
    assert volumes[0].ballast_bytes() == 160 * MIB, "an existing ballast is kept"


def test_d27_members_that_start_together_notice_each_other():
    sizes = {}

    class Overtaken(SharedVolume):
        def _resize(self, size_bytes: int) -> None:
            sizes.update({self: size_bytes, "six other ballasts": 6 * size_bytes})

    Overtaken(sizes).adjust_ballast(0, may_grow=True)
    assert has_room(SharedVolume(sizes))
