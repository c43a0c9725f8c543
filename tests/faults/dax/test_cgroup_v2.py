"""A member in a memory cgroup of version 2, which also charges socket buffers. The virtual machine provides it."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.faults.dax.cluster import PYTHON, START_SECONDS
from tests.faults.dax.disk import Disk, DiskServer
from tests.faults.dax.kernel import KernelUnavailable, kernel
from tests.faults.dax.machine import Machine

pytestmark = pytest.mark.long

_CHECKOUT = Path(__file__).parents[3]


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    if not shutil.which("qemu-system-x86_64"):
        pytest.skip("requires QEMU")
    try:
        guest_kernel = kernel()
    except KernelUnavailable as error:
        pytest.skip(str(error))
    for name in ("nvdimm", "disk"):
        with (tmp_path / name).open("wb") as file:
            file.truncate(64 << 20)
    with closing(DiskServer(Disk(tmp_path / "disk"), tmp_path / "disk.socket")) as server:
        made = Machine(guest_kernel, tmp_path, tmp_path / "nvdimm", server.path, {})
        try:
            made.boot()
            yield made
        finally:
            made.cut()


def test_watchers_that_have_stopped_reading_stay_within_the_limit(machine: Machine) -> None:
    script = (
        "mount -t cgroup2 none /sys/fs/cgroup && mkfs.ext4 -q /dev/vda && mount -t ext4 /dev/vda /run/disk && "
        f"cd {_CHECKOUT} && {PYTHON} -m tests.faults.dax.guest_frozen_watchers"
    )
    print(machine.check_output(script, 3 * START_SECONDS))
