"""`raftkv adr probe`: reports the durability level that a directory provides, and why. It changes nothing.

Each check is reported separately. The level is derived from the checks as described in `environment`. The reported
reason is the first check that rules out a higher level.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path

from raftkv_node._engine import probe_flush
from raftkv_node.adr.disk_durability import VOLATILE_FILE_SYSTEMS
from raftkv_node.adr.environment import Environment, Probe
from raftkv_node.adr.errors import EXIT_UNUSABLE
from raftkv_node.adr.level import Level

Print = Callable[[str], object]


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check: its name, the observed value, and an explanation."""

    check: str
    value: str
    means: str


def probe(
    directory: Path, output: Print = print, environment: Environment | None = None, *, as_json: bool = False
) -> int:
    """Prints each check, and the durability level that `directory` provides for a log buffer and as a disk.

    Returns the exit code: 0, or 70 if the directory cannot be probed.
    """
    environment = environment if environment is not None else Environment()
    try:
        ring, disk = environment.probe_ring(directory), environment.probe_disk(directory)
        boot = environment.boot_id()
        found = _findings(directory, ring, environment)
    except OSError as error:
        output(f"cannot probe {directory}: {error.strerror or error}")
        return EXIT_UNUSABLE
    ring_explanation, disk_explanation = ring_reason(ring), disk.because
    if as_json:
        document = {
            "folder": str(directory),
            "host": environment.host(),
            "boot_id": boot,
            "log_buffer": {"level": ring.level, "medium": ring.medium, "because": ring_explanation},
            "disk": {"level": disk.level, "because": disk_explanation},
            "checks": [asdict(finding) for finding in found],
        }
        output(json.dumps(document, indent=2))
        return 0
    _line(output, "directory", str(directory))
    for finding in found:
        _line(output, finding.check, f"{finding.value} ({finding.means})")
    _line(output, "host, boot", f"{environment.host()}, {boot or 'unknown'}")
    _line(output, "as a log buffer", f"level {ring.level}, medium {ring.medium}: {ring_explanation}")
    _line(output, "as a disk", f"level {disk.level}: {disk_explanation}")
    return 0


def _line(output: Print, name: str, text: str) -> None:
    output(f"{name + ':':<21} {text}")


def _findings(directory: Path, ring: Probe, environment: Environment) -> list[Finding]:
    media = environment.media
    volatile = ring.file_system in VOLATILE_FILE_SYSTEMS
    regions = media.regions(directory)
    bad = environment.bad_blocks(directory)
    domain = media.persistence_domain(directory) if ring.persistence_domain is None else ring.persistence_domain
    counted = media.unsafe_shutdowns(directory) if ring.unsafe_shutdowns is None else ring.unsafe_shutdowns
    flush = "not needed" if ring.flush == "none" else probe_flush()
    flushing = {
        "not needed": "CPU caches are in the persistence domain, so a fence is sufficient",
        "none": "this CPU has no supported instruction to flush cache lines",
    }
    where = "" if bad.extents is not None else ", at unreported locations"
    return [
        Finding(
            "file system", ring.file_system, f"identity {ring.identity}; {'memory' if volatile else 'not volatile'}"
        ),
        Finding(
            "DAX",
            _yes(ring.dax),
            "statx: files are accessed without a page cache" if ring.dax else "statx: files are in the page cache",
        ),
        Finding(
            "MAP_SYNC",
            _yes(ring.map_sync),
            "flushed writes are durable, including the file's metadata"
            if ring.map_sync
            else "not supported: flushed writes can still be lost in a kernel crash",
        ),
        Finding(
            "memory regions",
            ", ".join(region.name for region in regions) or "none",
            "persistent memory beneath the file system" if regions else "no persistent memory beneath the file system",
        ),
        Finding(
            "persistence domain",
            domain or "none",
            "data that has reached it survives a power loss"
            if domain
            else "no region guarantees that data survives a power loss",
        ),
        Finding("cache line flush", flush, flushing.get(flush, "the fastest instruction that this CPU supports")),
        Finding(
            "bad blocks",
            str(bad.sectors),
            f"known bad sectors of the device{where}; a log buffer is never allocated on them",
        ),
        Finding(
            "unsafe shutdowns",
            "not counted" if counted is None else str(counted),
            "this platform does not report whether persistent memory lost data during a power failure"
            if counted is None
            else "if the count rises while a log buffer is in use, that buffer is treated as lost",
        ),
        Finding(
            "failure flags",
            media.failure_flags(directory) or "none",
            "while a memory module has one, a log buffer that was in use during a reboot is treated as lost",
        ),
    ]


def _yes(value: bool) -> str:
    return "yes" if value else "no"


def ring_reason(ring: Probe) -> str:
    """Returns the reason for a log buffer's durability level: the first check that rules out a higher level."""
    if ring.needs_declaration:
        return ring.because
    if ring.file_system in VOLATILE_FILE_SYSTEMS:
        return f"{ring.file_system} loses its contents at a reboot"
    if not ring.dax:
        return "files in this directory do not use DAX: mount a file system on persistent memory with -o dax=always"
    if not ring.map_sync:
        return "the file system does not support MAP_SYNC"
    if ring.level == Level.PROCESS:
        return "this CPU cannot flush cache lines"
    if ring.level == Level.KERNEL:
        return "no region reports a persistence domain: the memory is emulated and survives only a warm reboot"
    return f"MAP_SYNC on memory that the platform preserves at power loss ({ring.persistence_domain})"
