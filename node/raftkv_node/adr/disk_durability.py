"""Determines the durability level that fdatasync provides in a directory, from the storage beneath it (D12).

Mount options show whether a file system syncs at all (overlay's `volatile`), and whether it flushes the device's write
cache (`nobarrier`). An overlay is followed to its upper layer, and a loop device to its backing file, until a device is
reached. A layer that is not visible from this process is reported as not visible, and nothing is guessed about it. For
example, a container cannot see the layers of its own root file system.
"""

from __future__ import annotations

import contextlib
import os
import re
from dataclasses import dataclass
from pathlib import Path

from raftkv_node.adr.level import Level

VOLATILE_FILE_SYSTEMS = frozenset({"tmpfs", "ramfs", "devtmpfs"})
#: File systems served by another machine. Memory-mapped files are unsafe on them, so LMDB, which maps its database,
#: forbids them.
NETWORK_FILE_SYSTEMS = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "smbfs", "ceph", "9p", "afs", "lustre", "beegfs", "gpfs", "orangefs"}
)
#: Network file systems that are mounted through FUSE (type `fuse.NAME`).
NETWORK_FUSE = frozenset({"sshfs", "glusterfs", "ceph-fuse", "ceph", "s3fs", "rclone", "juicefs", "gcsfuse", "davfs2"})
#: File systems on which another machine or a user-space process performs the sync.
REMOTE_FILE_SYSTEMS = NETWORK_FILE_SYSTEMS | {"virtiofs", "fuse", "fuseblk"}
#: Mount options of ext3, ext4, xfs, btrfs and others with which a sync leaves data in the device's write cache.
NO_BARRIER_OPTIONS = frozenset({"nobarrier", "barrier=0", "barrier=none"})
#: Mount options that disable all syncs on an overlay.
VOLATILE_OPTIONS = frozenset({"volatile", "fsync=volatile"})
#: Maximum number of nested layers (overlays and loop devices) that are followed.
LAYERS_MAXIMUM = 8
MOUNTINFO = Path("/proc/self/mountinfo")
NETWORK_BOOTSTRAP_REASON = "a new cluster cannot be bootstrapped there, because a member's database is memory-mapped"

_ESCAPED = re.compile(r"\\([0-7]{3})")
_RAM_DEVICE = re.compile(r"z?ram[0-9]+")
_DELETED = " (deleted)"


@dataclass(frozen=True, slots=True)
class Mount:
    """A mounted file system, as listed in mountinfo.

    `device` is the device number as major:minor. `options` holds both the per-mount and the superblock options.
    """

    kind: str
    source: str
    device: str
    options: tuple[str, ...] = ()

    def option(self, name: str) -> str | None:
        """Returns the value of the mount option `name=value`, or None if the option is not set."""
        return next((word[len(name) + 1 :] for word in self.options if word.startswith(name + "=")), None)

    @property
    def is_gvisor_host_directory(self) -> bool:
        """Whether gVisor passes this mount through from its host. gVisor reports 9p, but maps the host's own files.

        Linux's 9p client lists the option as `rfd`.
        """
        return self.kind == "9p" and self.option("rfdno") is not None

    @property
    def on_network(self) -> bool:
        return is_network(self.kind) and not self.is_gvisor_host_directory


def is_network(kind: str) -> bool:
    """Returns whether `kind` is a known network file system type."""
    return kind in NETWORK_FILE_SYSTEMS or kind.removeprefix("fuse.") in NETWORK_FUSE


@dataclass(frozen=True, slots=True)
class DiskDurability:
    """A disk's durability level, with a human-readable reason in `because`."""

    level: Level
    because: str


class Disks:
    """Inspects disks through mountinfo and sysfs. Missing information is not an error.

    Tests pass other paths to simulate a different machine.
    """

    def __init__(self, sysfs: Path = Path("/sys"), mountinfo: Path = MOUNTINFO) -> None:
        self._sysfs, self._mountinfo = sysfs, mountinfo

    def device_of(self, path: Path) -> str:
        """Returns the device number (major:minor) of the file system that holds `path`.

        Raises OSError if `path` does not exist.
        """
        device = path.stat().st_dev
        return f"{os.major(device)}:{os.minor(device)}"

    def mount_of(self, path: Path) -> Mount:
        """Returns the mount that holds `path`. Its `kind` is "unknown" if mountinfo does not list it."""
        wanted = self.device_of(path)
        found = Mount("unknown", "", wanted)
        # An unrelated mount with a name that is not UTF-8 must not cause an error.
        for line in self._mountinfo.read_text(errors="surrogateescape").splitlines():
            before, _, after = line.partition(" - ")
            fields, rest = before.split(" "), after.split(" ")
            if len(fields) >= 6 and len(rest) >= 3 and fields[2] == wanted:
                options = [*_split_options(fields[5]), *_split_options(rest[2])]
                found = Mount(rest[0], _unescape(rest[1]), wanted, tuple(options))
        return found

    def durability(self, directory: Path) -> DiskDurability:
        """Returns the durability level that fdatasync provides in `directory`, and the reason.

        Raises OSError if the directory does not exist.
        """
        return self._durability(directory, self.mount_of(directory), LAYERS_MAXIMUM)

    def _durability(self, path: Path, mount: Mount, layers: int) -> DiskDurability:
        kind = mount.kind
        if kind in VOLATILE_FILE_SYSTEMS:
            return DiskDurability(Level.PROCESS, f"{kind} loses its contents at a reboot")
        if layers == 0:
            return DiskDurability(
                Level.POWER, f"{kind}: the storage is nested too deeply, so its lower layers were not checked"
            )
        if kind == "overlay":
            return self._overlay(mount, layers)
        beneath = self._weakest_backing_device(mount, layers)
        if beneath is not None and beneath.level == Level.PROCESS:
            return beneath
        barrier = next((word for word in mount.options if word in NO_BARRIER_OPTIONS), None)
        if barrier is not None:
            return DiskDurability(
                Level.KERNEL, f"{kind} is mounted with {barrier}: a sync leaves data in the device's own cache"
            )
        if beneath is not None:
            return beneath
        if kind == "unknown":
            return DiskDurability(
                Level.POWER, "fdatasync, assuming that the storage honors it; mountinfo does not list the mount"
            )
        if mount.is_gvisor_host_directory:
            return DiskDurability(
                Level.POWER, "fdatasync through gVisor, assuming that the host's storage is durable; it is not visible"
            )
        if kind in REMOTE_FILE_SYSTEMS or kind.startswith("fuse."):
            because = f"fdatasync on {kind}, assuming that its server makes acknowledged writes durable"
            return DiskDurability(
                Level.POWER, f"{because}; {NETWORK_BOOTSTRAP_REASON}" if is_network(kind) else because
            )
        return DiskDurability(Level.POWER, "fdatasync, assuming that the device makes acknowledged writes durable")

    def _overlay(self, mount: Mount, layers: int) -> DiskDurability:
        volatile = next((word for word in mount.options if word in VOLATILE_OPTIONS), None)
        if volatile is not None:
            return DiskDurability(Level.PROCESS, f"overlay is mounted with {volatile}, which disables syncs")
        upper = mount.option("upperdir")
        found = self._layer(Path(upper), mount, layers) if upper else None
        if found is None:
            return DiskDurability(
                Level.POWER,
                "fdatasync on overlay, assuming that its upper layer is durable; that layer is not visible to "
                "this process",
            )
        return DiskDurability(found.level, f"overlay with its upper layer in {upper}: {found.because}")

    def _weakest_backing_device(self, mount: Mount, layers: int) -> DiskDurability | None:
        """Returns the weakest level among the loop devices and RAM disks beneath `mount`, or None if it has none."""
        found: list[DiskDurability] = []
        for device in self._devices(mount):
            if _RAM_DEVICE.fullmatch(device.name):
                found.append(
                    DiskDurability(
                        Level.PROCESS, f"the device {device.name} is a RAM disk, which loses its contents at a reboot"
                    )
                )
            backing = _read_text(device / "loop" / "backing_file") or _read_text(
                device.parent / "loop" / "backing_file"
            )
            if backing is not None:
                found.append(self._loop(device.name, backing, mount, layers))
        return min(found, key=lambda durability: durability.level.rank, default=None)

    def _loop(self, name: str, backing: str, mount: Mount, layers: int) -> DiskDurability:
        durability = None if backing.endswith(_DELETED) else self._layer(Path(backing), mount, layers)
        if durability is None:
            return DiskDurability(
                Level.POWER,
                f"fdatasync to the loop device {name}, assuming that its backing file {backing} is durable; that file "
                "is not visible to this process",
            )
        return DiskDurability(durability.level, f"the loop device {name} is backed by {backing}: {durability.because}")

    def _layer(self, path: Path, above: Mount, layers: int) -> DiskDurability | None:
        """Returns the durability level of the layer at `path`, or None if that layer is not visible.

        `path` comes from the mount namespace of the process that mounted the layer. In this namespace it may not exist,
        or it may name a file on the `above` file system itself.
        """
        if not path.is_absolute():
            return None
        try:
            mount = self.mount_of(path)
        except OSError:
            return None
        return None if mount.device == above.device else self._durability(path, mount, layers - 1)

    def _devices(self, mount: Mount) -> list[Path]:
        """Returns the sysfs paths of the file system's block device and of all devices that it is built from."""
        waiting = [self._sysfs / "dev" / "block" / mount.device]
        if mount.source.startswith("/dev/"):  # btrfs reports a device number that is not the block device's
            name = mount.source
            with contextlib.suppress(OSError):
                name = str(Path(name).resolve(strict=True))
            waiting.append(self._sysfs / "class" / "block" / Path(name).name)
        found: list[Path] = []
        while waiting:
            with contextlib.suppress(OSError):
                here = waiting.pop(0).resolve(strict=True)
                if here not in found:
                    found.append(here)
                    if (here / "slaves").is_dir():
                        waiting += sorted((here / "slaves").iterdir())
        return found


def _unescape(word: str) -> str:
    """Unescapes a mountinfo field, in which space, tab, newline and backslash appear as three octal digits."""
    return _ESCAPED.sub(lambda found: chr(int(found[1], 8)), word)


def _split_options(options: str) -> list[str]:
    """Splits a comma-separated option list and unescapes each option. A comma within an option is escaped too."""
    return [_unescape(word) for word in options.split(",")]


def _read_text(path: Path) -> str | None:
    try:
        return path.read_text().strip()
    except (OSError, UnicodeDecodeError):
        return None
