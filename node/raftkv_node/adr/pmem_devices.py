"""Queries sysfs about the persistent memory beneath a directory: regions, bad blocks, unsafe shutdowns, deep flush.

A directory's file system is on one block device, or on several through device mapper. In sysfs, each persistent memory
device has a parent region, which lists the memory modules that it spans. All paths are relative to the `sysfs`
argument, so that tests can simulate a different machine. Information that the machine does not provide never causes an
exception.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import struct
from dataclasses import dataclass
from pathlib import Path

from raftkv_node.adr.os_errors import is_repairable, with_path

SECTOR_BYTES = 512
POWER_DOMAINS = frozenset({"memory_controller", "cpu_cache"})
SHUTDOWN_FAILURE_FLAGS = frozenset({"flush_fail", "save_fail"})
RESTORE_FAILURE_FLAG = "restore_fail"
_DRIVERS = ("nfit", "papr", "cxl")

#: struct fiemap {u64 start, length; u32 flags, mapped, count, reserved} and its extents: _IOWR('f', 11, ...).
_FS_IOC_FIEMAP = 0xC020660B
_FIEMAP = struct.Struct("<QQIIII")
_EXTENT = struct.Struct("<QQQ16xI12x")
_FIEMAP_SYNC = 1
_EXTENTS_PER_CALL = 128
_LAST = 0x1
#: FIEMAP flags of extents without a usable device offset: unknown, delayed, encoded, not aligned, inline, tail.
_NO_DEVICE_OFFSET = 0x2 | 0x4 | 0x8 | 0x100 | 0x200 | 0x400

Extent = tuple[int, int]
"""A range on a device: its offset and its length, in bytes."""


@dataclass(frozen=True, slots=True)
class BadBlocks:
    """The known bad 512-byte sectors of a device.

    `extents` holds their locations on the file system's device, or None if the locations are unknown.
    """

    sectors: int = 0
    extents: tuple[Extent, ...] | None = ()

    def overlap_sectors(self, extents: list[Extent] | None) -> int | None:
        """Returns the number of bad sectors within a file's `extents`, or None if that cannot be determined."""
        if self.sectors == 0:
            return 0
        if extents is None or self.extents is None:
            return None
        return sum(
            -(-max(0, min(first + size, bad + length) - max(first, bad)) // SECTOR_BYTES)
            for first, size in extents
            for bad, length in self.extents
        )


class Media:
    """Reads the properties of persistent memory devices from sysfs."""

    def __init__(self, sysfs: Path = Path("/sys")) -> None:
        self._sysfs = sysfs

    def _devices(self, directory: Path) -> list[Path]:
        """Returns the sysfs paths of the block device that holds `directory`, then of the devices it is built from."""
        device = directory.stat().st_dev
        waiting = [self._sysfs / "dev" / "block" / f"{os.major(device)}:{os.minor(device)}"]
        found: list[Path] = []
        while waiting:
            with contextlib.suppress(OSError):
                here = waiting.pop(0).resolve(strict=True)
                if here in found:
                    continue
                found.append(here)
                if (here / "slaves").is_dir():
                    waiting += sorted((here / "slaves").iterdir())
        return found

    def regions(self, directory: Path) -> list[Path]:
        """Returns the sysfs paths of the persistent memory regions beneath the file system of `directory`."""
        found: list[Path] = []
        for device in self._devices(directory):
            found += [parent for parent in device.parents if parent.name.startswith("region") and parent not in found]
        return found

    def persistence_domain(self, directory: Path) -> str | None:
        """Returns the weakest persistence domain among the regions beneath `directory`.

        Returns None if there is no region, or if any region reports no domain that survives power loss.
        """
        domains = {_read_text(region / "persistence_domain") or "" for region in self.regions(directory)}
        if not domains or not domains <= POWER_DOMAINS:
            return None
        return "memory_controller" if "memory_controller" in domains else "cpu_cache"

    def unsafe_shutdowns(self, directory: Path) -> int | None:
        """Returns the sum of the memory modules' unsafe shutdown counts, or None if no module reports a count."""
        counts = [count for count in map(_shutdown_count, self._all_modules(directory)) if count is not None]
        return sum(counts) if counts else None

    def failure_flags(self, directory: Path) -> str:
        """Returns the flags by which modules report lost contents, such as "nmem0 save_fail". Empty if none is set.

        A flag can stay set, so a module's shutdown count is used instead wherever it covers the same failure.
        """
        found = []
        for module in self._all_modules(directory):
            relevant = {RESTORE_FAILURE_FLAG, *(SHUTDOWN_FAILURE_FLAGS if _shutdown_count(module) is None else ())}
            flags = " ".join(_read_text(module / driver / "flags") or "" for driver in _DRIVERS).split()
            found += [f"{module.name} {flag}" for flag in flags if flag in relevant]
        return ", ".join(found)

    def reports_failed_flushes(self, directory: Path) -> bool:
        """Returns whether every module beneath `directory` has an unsafe shutdown count or failure flags."""
        modules = self._all_modules(directory)
        return bool(modules) and all(
            _shutdown_count(module) is not None or any((module / driver / "flags").exists() for driver in _DRIVERS)
            for module in modules
        )

    def _all_modules(self, directory: Path) -> list[Path]:
        return sorted({module for region in self.regions(directory) for module in self._modules(region)})

    def _modules(self, region: Path) -> list[Path]:
        """Returns the memory modules that a region spans, or all modules on its bus if the region lists none."""
        named = []
        for mapping in sorted(region.glob("mapping[0-9]*")):
            text = _read_text(mapping)
            if text:
                named.append(region.parent / text.split(",")[0])
        return [path for path in named if path.is_dir()] or sorted(region.parent.glob("nmem*"))

    def bad_blocks(self, directory: Path) -> BadBlocks:
        """Returns the known bad blocks of the device that holds `directory`."""
        devices = self._devices(directory)
        if not devices:
            return BadBlocks()
        first = devices[0]
        whole, start = first, 0
        if (first / "partition").exists():
            whole, start = first.parent, int(_read_text(first / "start") or "0")
        text = _read_text(whole / "badblocks")
        if text is not None:
            extents = _parse(text)
            if whole != first:
                size = int(_read_text(first / "size") or "0")
                extents = _clip(extents, start * SECTOR_BYTES, size * SECTOR_BYTES)
            return BadBlocks(sum(size for _, size in extents) // SECTOR_BYTES, tuple(extents))
        # With device mapper, or a driver that reports per region only, the count is known but the locations are not.
        places = [*(device / "badblocks" for device in devices), *(r / "badblocks" for r in self.regions(directory))]
        counts = [sum(size for _, size in _parse(_read_text(place) or "")) // SECTOR_BYTES for place in places]
        sectors = max(counts, default=0)
        return BadBlocks(sectors, None if sectors else ())

    def deep_flush(self, directory: Path) -> bool | None:
        """Asks the platform to flush its write buffers to the persistent memory that holds `directory`.

        Returns True on success, and None if no region offers a deep flush. Returns False if the request is not
        permitted, for example because sysfs is read-only in a container.
        """
        results: list[bool] = []
        for region in self.regions(directory):
            file = region / "deep_flush"
            if _read_text(file) != "1":
                continue
            try:
                file.write_text("1\n")
                results.append(True)
            except OSError:
                results.append(False)
        return all(results) if results else None


def file_extents(path: Path) -> list[Extent] | None:
    """Returns the file's extents on its device, using FIEMAP, or None if the file system does not report them."""
    found: list[Extent] = []
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        start, last = 0, False
        while not last:
            buffer = bytearray(_FIEMAP.size + _EXTENTS_PER_CALL * _EXTENT.size)
            _FIEMAP.pack_into(buffer, 0, start, (1 << 64) - 1 - start, _FIEMAP_SYNC, 0, _EXTENTS_PER_CALL, 0)
            fcntl.ioctl(fd, _FS_IOC_FIEMAP, buffer)
            mapped = _FIEMAP.unpack_from(buffer)[3]
            if mapped == 0:
                return found
            for number in range(mapped):
                logical, physical, length, flags = _EXTENT.unpack_from(buffer, _FIEMAP.size + number * _EXTENT.size)
                if flags & _NO_DEVICE_OFFSET:
                    return None
                found.append((physical, length))
                start, last = logical + length, bool(flags & _LAST)
    except OSError:
        return None
    finally:
        os.close(fd)
    return found


def readable(path: Path, chunk_bytes: int = 1 << 20) -> bool:
    """Returns whether the whole file can be read with `read()`.

    Poisoned memory causes an error in `read()`, whereas access through a mapping would raise a signal. Raises OSError
    for errors that are unrelated to the file's contents, such as missing permissions.
    """
    try:
        with path.open("rb", buffering=0) as file:
            while file.read(chunk_bytes):
                pass
    except OSError as error:
        if is_repairable(error):
            raise with_path(path, error) from error
        return False
    return True


def _shutdown_count(module: Path) -> int | None:
    for driver in _DRIVERS:
        with contextlib.suppress(ValueError):
            return int(_read_text(module / driver / "dirty_shutdown") or "", 0)
    return None


def _read_text(path: Path) -> str | None:
    try:
        return path.read_text().strip()
    except (OSError, UnicodeDecodeError):
        return None


def _parse(text: str) -> list[Extent]:
    """Parses a `badblocks` file, whose lines hold a first sector and a sector count, into extents in bytes."""
    found = []
    for line in text.splitlines():
        words = line.split()
        with contextlib.suppress(ValueError, IndexError):
            found.append((int(words[0]) * SECTOR_BYTES, int(words[1]) * SECTOR_BYTES))
    return found


def _clip(extents: list[Extent], start: int, size: int) -> list[Extent]:
    """Clips the extents to [start, start + size), and returns them with offsets relative to `start`."""
    cut = [(max(first, start), min(first + length, start + size)) for first, length in extents]
    return [(first - start, end - first) for first, end in cut if end > first]
