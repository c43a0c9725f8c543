"""D12 for persistent memory that would not report a failed flush, such as CXL memory before Linux 6.15."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from raftkv_node.adr import environment
from raftkv_node.adr.environment import Environment, Probe
from raftkv_node.adr.errors import DurabilityTooLow
from raftkv_node.adr.level import Level
from raftkv_node.adr.probe_command import probe

from tests.support.adr.harness import Machine, Member, append_durably, entries
from tests.support.adr.sysfs import Sysfs


class DaxMachine(Machine):
    """A host whose log buffers are probed by the production code, in a fake sysfs."""

    def probe_ring(self, folder: Path) -> Probe:
        # The file system of this test cannot map the log buffer itself with MAP_SYNC.
        return replace(Environment.probe_ring(self, folder), map_sync=False)


def use_driver(member: Member, driver: str, *files: str) -> None:
    """Replaces the attributes of one of the region's modules."""
    module = member.machine.sysfs / "devices/ndbus0/nmem1"
    shutil.rmtree(module)
    (module / driver).mkdir(parents=True)
    for name in files:
        (module / driver / name).write_text("0\n" if name == "dirty_shutdown" else "\n")


@pytest.fixture
def cxl(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Member:
    """A new member on CXL memory without a shutdown count."""
    member = Member(folder, DaxMachine()).make()
    member.machine.sysfs = Sysfs(folder / "sys", member.pmem).root
    monkeypatch.setattr(environment, "probe_dax", lambda _path: True)
    monkeypatch.setattr(environment, "probe_map_sync", lambda _path: True)
    use_driver(member, "cxl", "id", "provider")
    return member


def level_at_start(member: Member, *, clean: bool = True, **changes: object) -> Level:
    log, recovered = member.open(**changes)
    append_durably(log, entries(1, recovered.last_index + 1, 1))
    log.close(clean=clean)
    return log.level


def test_d12_memory_that_would_hide_a_failed_flush_has_the_level_kernel(cxl: Member) -> None:
    with pytest.raises(DurabilityTooLow, match=r"log buffer directory .*--adr-survives-power-loss.*level kernel"):
        cxl.open()
    assert level_at_start(cxl, minimum_durability=Level.KERNEL) == Level.KERNEL
    with pytest.raises(DurabilityTooLow):  # A start at the lower level earns no exemption.
        cxl.open()


@pytest.mark.parametrize(("driver", "file"), [("cxl", "dirty_shutdown"), ("nfit", "flags"), ("papr", "flags")])
def test_d12_a_shutdown_count_or_failure_flags_give_the_level_power(cxl: Member, driver: str, file: str) -> None:
    use_driver(cxl, driver, file)
    assert level_at_start(cxl) == Level.POWER


def test_d12_a_declaration_gives_the_level_power_only_with_a_persistence_domain(cxl: Member) -> None:
    assert level_at_start(cxl, adr_survives_power_loss=True) == Level.POWER
    (cxl.machine.sysfs / "devices/ndbus0/region0/persistence_domain").write_text("\n")
    with pytest.raises(DurabilityTooLow, match="level kernel"):
        cxl.open(adr_survives_power_loss=True)


@pytest.mark.parametrize("clean", [True, False])
def test_d12_a_member_that_has_run_on_the_device_keeps_starting_at_the_level_kernel(cxl: Member, clean: bool) -> None:
    level_at_start(cxl, clean=clean, adr_survives_power_loss=True)  # Earlier releases wrote the same manifest.
    for minimum in (Level.POWER, Level.PROCESS, Level.POWER):  # `raftkv adr drain` accepts every level.
        assert level_at_start(cxl, clean=clean, minimum_durability=minimum) == Level.KERNEL


def test_d12_a_member_keeps_starting_on_the_device_without_its_drained_buffer(cxl: Member) -> None:
    """`--force-new-cluster` deletes the buffer, and so does a start that has no space for two buffers."""
    level_at_start(cxl, adr_survives_power_loss=True)
    shutil.rmtree(cxl.ring_directory)
    assert level_at_start(cxl) == Level.KERNEL


def test_d12_a_member_that_has_run_on_another_device_needs_the_declaration(cxl: Member) -> None:
    level_at_start(cxl, adr_survives_power_loss=True)
    cxl.rewrite_manifest(file_system="type:another")  # A container may be unable to compare UUIDs.
    with pytest.raises(DurabilityTooLow):
        cxl.open()


def test_d12_a_member_that_moves_to_the_device_needs_the_declaration(cxl: Member) -> None:
    assert level_at_start(cxl, adr_path=None) == Level.POWER
    with pytest.raises(DurabilityTooLow):
        cxl.open()


def test_the_probe_names_the_missing_declaration(cxl: Member) -> None:
    lines: list[str] = []
    host = Environment()
    host.sysfs = cxl.machine.sysfs
    probe(cxl.pmem, lines.append, host)
    (line,) = (line for line in lines if line.startswith("as a log buffer"))
    assert "level kernel" in line
    assert "--adr-survives-power-loss" in line
