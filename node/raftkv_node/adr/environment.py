"""Detects the durability level: the failures that an acknowledged write survives. It is never overstated (D12).

- `power` survives power loss. It applies to a MAP_SYNC mapping of memory whose region reports a persistence domain. It
  also applies to fdatasync on a disk, unless a layer beneath is weaker (see `disk_durability`).
- `kernel` survives a kernel crash or a warm reboot. It applies to emulated persistent memory, where MAP_SYNC is granted
  but the region reports no persistence domain. It also applies to a disk mounted without barriers. A local
  disk, and memory that would not report a failed flush, have this level unless they are declared to survive power loss.
- `process` survives only the exit of the process. It applies to tmpfs, and to a log buffer in an ordinary file that
  is mapped and never synced.

A log has the weaker of the levels of its log buffer and its disk, because drained records are dropped from the buffer.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import socket
import struct
import tempfile
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path

from raftkv_node._engine import probe_dax, probe_flush, probe_map_sync
from raftkv_node.adr.disk_durability import MOUNTINFO, VOLATILE_FILE_SYSTEMS, Disks
from raftkv_node.adr.level import Level
from raftkv_node.adr.os_errors import with_path
from raftkv_node.adr.pmem_devices import POWER_DOMAINS, BadBlocks, Extent, Media, file_extents
from raftkv_node.util import boot

PROBE_BYTES = 4096

#: struct fsuuid2 {u8 len; u8 uuid[16]}: _IOR(0x15, 0, ...), Linux 6.9 on, any file system.
_FS_IOC_GETFSUUID = 0x80111500
#: struct fsuuid {u32 len; u32 flags; u8 uuid[]}: _IOR('f', 44, ...), ext4.
_EXT4_IOC_GETFSUUID = 0x8008662C


class Medium(StrEnum):
    #: The log buffer is in DAX-mapped memory.
    PMEM = "pmem"
    #: The log buffer is an ordinary memory-mapped file.
    FILE = "file"
    #: The log buffer is a file on a local disk, and is synced.
    LOCAL_DISK = "local-disk"
    #: The log buffer is in volatile memory by choice. It is written like `FILE`.
    MEMORY = "memory"
    #: There is no log buffer. The log consists of segments only.
    DISK = "disk"


@dataclass(frozen=True, slots=True)
class Probe:
    """The durability properties of a directory's file system.

    `flush` is "auto", or "none" if CPU caches are in the persistence domain and need no flush. `bad_sectors` is the
    number of known bad 512-byte sectors on the device. `because` is the reason for a disk's level, or for a missing
    declaration. `needs_declaration` is set for memory that has the level `power` only if the user declares that.
    """

    level: Level
    medium: Medium
    file_system: str
    identity: str
    map_sync: bool = False
    dax: bool = False
    persistence_domain: str | None = None
    flush: str = "auto"
    unsafe_shutdowns: int | None = None
    bad_sectors: int = 0
    because: str = ""
    on_network: bool = False
    needs_declaration: bool = False

    def declared(self) -> Probe:
        """Returns the properties that apply if the user declares that the memory survives a power loss."""
        return replace(self, level=Level.POWER, because="", needs_declaration=False) if self.needs_declaration else self


@dataclass(frozen=True, slots=True)
class FileSystemInfo:
    """The identity of a directory's file system, the unsafe shutdown count of its memory, and its type (`kind`)."""

    file_system: str
    unsafe_shutdowns: int | None = None
    kind: str = ""


class Environment:
    """The log's source of information about the host. Tests replace it to simulate a different machine."""

    #: Mount point of sysfs, which describes the devices.
    sysfs: Path = Path("/sys")
    #: File that lists the mounted file systems.
    mountinfo: Path = MOUNTINFO

    @property
    def disks(self) -> Disks:
        return Disks(self.sysfs, self.mountinfo)

    @property
    def media(self) -> Media:
        return Media(self.sysfs)

    def host(self) -> str:
        """Returns the Kubernetes node name if it is set in the environment, and the host name otherwise."""
        return os.environ.get("RAFTKV_NODE_NAME") or os.environ.get("NODE_NAME") or socket.gethostname()

    def boot_id(self) -> str:
        """Returns the ID of the current boot, or "" if it is unknown."""
        return boot.boot_id()

    def probe_ring(self, folder: Path) -> Probe:
        """Returns the durability properties of a log buffer in `folder`. Creates a small unnamed file there."""
        identity, kind = file_system_identity(folder, self.boot_id(), self.disks)
        # An unnamed file leaves nothing behind, regardless of when the process exits.
        with tempfile.TemporaryFile(dir=folder) as file:
            try:
                os.write(file.fileno(), bytes(PROBE_BYTES))
                os.fsync(file.fileno())
            except OSError as error:
                if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise with_path(folder, error) from error
            # On a full disk a sparse file is sufficient, because it is mapped but never accessed.
            os.ftruncate(file.fileno(), PROBE_BYTES)
            path = f"/proc/self/fd/{file.fileno()}"
            map_sync = probe_map_sync(path)
            dax = probe_dax(path)
        media = self.media
        bad = media.bad_blocks(folder).sectors
        if not (map_sync and dax):
            return Probe(Level.PROCESS, Medium.FILE, kind, identity, map_sync, dax, bad_sectors=bad)
        domain = media.persistence_domain(folder)
        # A level above `process` requires that the engine can flush this CPU's cache lines, or that the caches are in
        # the persistence domain.
        flushable = probe_flush() != "none" or domain == "cpu_cache"
        level = Level.POWER if domain in POWER_DOMAINS else Level.KERNEL
        probe = Probe(
            level if flushable else Level.PROCESS,
            Medium.PMEM,
            kind,
            identity,
            map_sync,
            dax,
            domain,
            "none" if domain == "cpu_cache" else "auto",
            media.unsafe_shutdowns(folder),
            bad,
        )
        if probe.level != Level.POWER or media.reports_failed_flushes(folder):
            return probe
        because = "memory that would not report a failed flush, and is not declared with --adr-survives-power-loss"
        return replace(probe, level=Level.KERNEL, because=because, needs_declaration=True)

    def whereabouts(self, folder: Path) -> FileSystemInfo:
        """Returns the file system's identity, type and unsafe shutdown count. Unlike `probe_ring`, it creates no
        file."""
        identity, kind = file_system_identity(folder, self.boot_id(), self.disks)
        return FileSystemInfo(identity, self.media.unsafe_shutdowns(folder), kind)

    def extents(self, path: Path) -> list[Extent] | None:
        """Returns the file's extents on its device, or None if the file system does not report them."""
        return file_extents(path)

    def bad_blocks(self, folder: Path) -> BadBlocks:
        """Returns the known bad blocks of the device that holds `folder`."""
        return self.media.bad_blocks(folder)

    def deep_flush(self, folder: Path) -> bool | None:
        """Asks the platform to flush its write buffers to the persistent memory that holds `folder`.

        Returns True on success, False if the request is not permitted, and None if no region offers a deep flush.
        """
        return self.media.deep_flush(folder)

    def probe_disk(self, folder: Path) -> Probe:
        """Returns the durability that fdatasync provides in `folder`, based on the storage beneath it."""
        identity, kind = file_system_identity(folder, self.boot_id(), self.disks)
        durability = self.disks.durability(folder)
        on_network = self.disks.mount_of(folder).on_network
        return Probe(durability.level, Medium.DISK, kind, identity, because=durability.because, on_network=on_network)

    def probe_local_disk(self, folder: Path, survives_power_loss: bool) -> Probe:
        """Returns the durability properties of a log buffer in `folder` that is synced with fdatasync.

        A cloud's instance disk is erased when its host stops, and software cannot tell it from other disks. The level
        is therefore at most `kernel`, unless the user declares that the disk keeps its data.
        """
        disk, found = self.probe_disk(folder), self.whereabouts(folder)
        level, because = disk.level, disk.because
        if level == Level.POWER and not survives_power_loss:
            level, because = Level.KERNEL, "a local disk that is not declared with --adr-survives-power-loss"
        return Probe(
            level,
            Medium.LOCAL_DISK,
            found.kind,
            found.file_system,
            unsafe_shutdowns=found.unsafe_shutdowns,
            because=because,
        )


def file_system_identity(folder: Path, boot_id: str, disks: Disks) -> tuple[str, str]:
    """Returns the identity and the type of the file system that holds `folder` (D7).

    The identity is the superblock's UUID if there is one. A tmpfs does not outlive a boot, so it is identified by the
    boot ID and the device number of its superblock. Its mount ID would differ in each container that sees it. A disk's
    st_dev and f_fsid are never used, because they can change at reboot. A file system without a UUID, such as overlay,
    is identified by its type alone. The log buffer's own UUID, which the manifest also records, then completes the
    check.

    The format of the identity must not change, because earlier releases compare it as a plain string rather than with
    `same_file_system`.
    """
    mount = disks.mount_of(folder)
    kind, source, device = mount.kind, mount.source, mount.device
    if kind in VOLATILE_FILE_SYSTEMS:
        return f"{kind}:{boot_id}:{device}", kind
    uuid = _uuid_by_ioctl(folder) or _uuid_by_udev(source)
    return (f"uuid:{uuid}" if uuid else f"type:{kind}"), kind


def same_file_system(recorded: str, found: str, kind: str) -> bool:
    """Returns whether the identity `found`, of a file system of type `kind`, is compatible with `recorded`.

    Depending on the kernel, the same file system is identified either by its UUID or by its type alone. Newer kernels
    report UUIDs that older kernels do not, and a reboot can switch to either. Two different UUIDs always mean two
    different file systems. If either boot of a tmpfs is unknown, only the device numbers are compared.
    """
    if kind in VOLATILE_FILE_SYSTEMS and any(one.startswith(f"{kind}::") for one in (recorded, found)):
        return recorded.startswith(f"{kind}:") and recorded.split(":")[2:] == found.split(":")[2:]
    if found.startswith("uuid:") and recorded.startswith("type:"):
        return recorded == f"type:{kind}"
    return found == recorded or (found.startswith("type:") and recorded.startswith("uuid:"))


def _uuid_by_ioctl(folder: Path) -> str | None:
    fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        with contextlib.suppress(OSError):
            answer = fcntl.ioctl(fd, _FS_IOC_GETFSUUID, bytes(17))
            if answer[0] == 16 and any(answer[1:17]):
                return answer[1:17].hex()
        with contextlib.suppress(OSError):
            answer = fcntl.ioctl(fd, _EXT4_IOC_GETFSUUID, struct.pack("<II16x", 16, 0))
            if any(answer[8:24]):
                return answer[8:24].hex()
    finally:
        os.close(fd)
    return None


def _uuid_by_udev(source: str) -> str | None:
    folder = Path("/dev/disk/by-uuid")
    with contextlib.suppress(OSError):
        device = Path(source).resolve(strict=True)
        for link in folder.iterdir():
            if link.resolve() == device:
                return link.name.replace("-", "").lower()
    return None
