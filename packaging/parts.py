"""``parts.py FILE LAYER...`` writes an image's software bill of materials in CycloneDX format, for scanners.

The file lists RaftKV, the Python packages in the layers, the engine's crates and the bundled nghttp2. Debian packages
are omitted, because scanners find them in the image's package database. ``pyproject.toml`` and ``Cargo.lock`` must be
in the working directory.
"""

from __future__ import annotations

import sys
import tomllib
from collections.abc import Iterator, Sequence
from importlib.metadata import distributions
from pathlib import Path

from cyclonedx.model.bom import Bom
from cyclonedx.model.component import Component, ComponentType
from cyclonedx.output import make_outputter
from cyclonedx.schema import OutputFormat, SchemaVersion
from packageurl import PackageURL

CRATES = Path("Cargo.lock")
PROJECT = Path("pyproject.toml")


def _part(kind: str, name: str, version: str) -> Component:
    url = PackageURL(kind, name=name, version=version)
    return Component(type=ComponentType.LIBRARY, name=name, version=version, purl=url, bom_ref=str(url))


def _nghttp2(crate_version: str) -> Component:
    """Returns the C library that libnghttp2-sys bundles. Scanners match its advisories by the CPE, not by the crate."""
    _, version = crate_version.split("+")
    library = _part("generic", "nghttp2", version)
    library.cpe = f"cpe:2.3:a:nghttp2:nghttp2:{version}:*:*:*:*:*:*:*"
    return library


def parts(layers: Sequence[str]) -> Iterator[Component]:
    """Yields a component for RaftKV, for each installed Python package and for each third-party crate of the engine."""
    yield _part("pypi", "raftkv", tomllib.loads(PROJECT.read_text())["project"]["version"])
    folders = [str(found) for layer in layers for found in Path(layer).glob("opt/raftkv/lib/python3*/site-packages")]
    for found in distributions(path=folders):
        yield _part("pypi", found.metadata["Name"].lower().replace("_", "-"), found.version)
    for crate in tomllib.loads(CRATES.read_text())["package"]:
        if crate["name"] == "libnghttp2-sys":
            yield _nghttp2(crate["version"])
        if "source" in crate:  # crates without a source belong to this repository
            yield _part("cargo", crate["name"], crate["version"])


def main(target: str, *layers: str) -> None:
    """Writes the bill of materials to the file `target`."""
    whole = Component(type=ComponentType.APPLICATION, name="raftkv", bom_ref="raftkv")
    bom = Bom(components=parts(layers))
    bom.metadata.component = whole
    bom.register_dependency(whole, bom.components)
    Path(target).parent.mkdir(exist_ok=True)
    make_outputter(bom, OutputFormat.JSON, SchemaVersion.V1_6).output_to_file(target, allow_overwrite=True, indent=1)


if __name__ == "__main__":
    main(*sys.argv[1:])
