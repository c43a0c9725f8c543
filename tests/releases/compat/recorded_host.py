"""Frozen data directories and the host that they record. A log buffer is rejected on any other host."""

from __future__ import annotations

import sys
import tarfile
from dataclasses import replace
from pathlib import Path

from raftkv_node import cli
from raftkv_node.adr.environment import Environment, FileSystemInfo, Probe
from raftkv_node.adr.manifest import Manifest, read_manifest
from raftkv_node.server.member import storage

DATA = Path(__file__).parent / "data"


class Recorded(Environment):
    """An environment whose host, boot and log buffer file system come from the manifest. Everything else is real."""

    def __init__(self, manifest: Manifest) -> None:
        self.manifest = manifest

    def host(self) -> str:
        return self.manifest.host

    def boot_id(self) -> str:
        return self.manifest.boot_id

    def probe_ring(self, folder: Path) -> Probe:
        found = super().probe_ring(folder)
        shutdowns = self.manifest.unsafe_shutdowns
        return replace(found, identity=self.manifest.file_system, unsafe_shutdowns=shutdowns)

    def whereabouts(self, folder: Path) -> FileSystemInfo:
        return replace(super().whereabouts(folder), file_system=self.manifest.file_system)


def unpack(archive: Path, folder: Path) -> None:
    """Unpacks a working copy of an archive."""
    with tarfile.open(archive) as kept:
        kept.extraction_filter = getattr(tarfile, "data_filter", None)  # older Python versions have no filters
        kept.extractall(folder)


def manifest_of(folder: Path) -> Manifest:
    found = read_manifest(folder / "data")
    assert found is not None
    return found


def main() -> None:
    """Takes `DIRECTORY ARGUMENTS`, and runs `raftkv ARGUMENTS` on the host that the member's manifest records."""
    machine = Recorded(manifest_of(Path(sys.argv[1])))
    options = storage.log_options
    storage.log_options = lambda config, identity: replace(options(config, identity), environment=machine)
    sys.exit(cli.main(sys.argv[2:]))


if __name__ == "__main__":
    main()
