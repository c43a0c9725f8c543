"""A fake sysfs tree with persistent-memory devices."""

from __future__ import annotations

import os
from pathlib import Path


class Sysfs:
    """A machine's persistent memory as sysfs shows it: one region over two modules, one device with a partition."""

    def __init__(self, root: Path, for_folder: Path) -> None:
        self.bus = root / "devices" / "ndbus0"
        self.region = self.bus / "region0"
        self.disk = self.region / "namespace0.0" / "block" / "pmem0"
        self.disk.mkdir(parents=True)
        for module in ("nmem0", "nmem1", "nmem2"):
            (self.bus / module / "nfit").mkdir(parents=True)
            (self.bus / module / "nfit" / "dirty_shutdown").write_text("1\n")
        (self.region / "mapping0").write_text("nmem0,0,268435456,0\n")
        (self.region / "mapping1").write_text("nmem1,0,268435456,1\n")
        (self.region / "persistence_domain").write_text("memory_controller\n")
        (self.region / "deep_flush").write_text("1\n")
        (self.disk / "badblocks").write_text("")
        self.root = root
        self.point(for_folder, self.disk)

    def point(self, folder: Path, device: Path) -> None:
        number = folder.stat().st_dev
        link = self.root / "dev" / "block" / f"{os.major(number)}:{os.minor(number)}"
        link.parent.mkdir(parents=True, exist_ok=True)
        link.unlink(missing_ok=True)
        link.symlink_to(device)
