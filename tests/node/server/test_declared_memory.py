"""A member on persistent memory that needs `--adr-survives-power-loss` for the level `power` (D12)."""

from __future__ import annotations

import io
from pathlib import Path

import pytest
from raftkv_node.adr import scan
from raftkv_node.adr.environment import Environment, Medium, Probe
from raftkv_node.adr.level import Level

from tests.support.adr.faults import FaultyDisk
from tests.support.server.cluster_steps import keys, put, roll_back
from tests.support.server.processes import cluster
from tests.support.server.single_member import SingleMember

DECLARATION = "--adr-survives-power-loss"


@pytest.mark.parametrize(("flags", "level"), [((), Level.KERNEL), ((DECLARATION,), Level.POWER)])
def test_d12_a_member_that_has_run_on_undeclared_memory_logs_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flags: tuple[str, ...], level: Level
) -> None:
    memory = Probe(Level.KERNEL, Medium.PMEM, "ext4", "uuid:1", needs_declaration=True)
    monkeypatch.setattr(Environment, "probe_ring", lambda *_: memory)
    monkeypatch.setattr(Environment, "probe_disk", lambda *_: Probe(Level.POWER, Medium.DISK, "ext4", "uuid:2"))
    monkeypatch.setattr(scan, "_had_level_power", lambda *_: True)
    lines = io.StringIO()
    node = SingleMember(tmp_path, FaultyDisk(), lines, "--minimum-durability=power", *flags)
    node.close()
    assert node.member.log.level == level
    assert ("would not report a failed flush" in lines.getvalue()) == (level == Level.KERNEL)


@pytest.mark.slow
@pytest.mark.long
def test_a_declared_member_rolls_back_once_the_flag_is_removed(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "adr", (DECLARATION,)) as members:
        (member,) = members.members
        put(member, b"k")
        member.arguments.remove(DECLARATION)
        roll_back(member)
        assert keys(member) == [b"k"]
