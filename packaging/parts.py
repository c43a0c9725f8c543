"""``parts.py FILE LAYER...``: writes an image's bill of materials in the CycloneDX format, which scanners read.

It lists RaftKV, the Python packages in the layers, and the engine's crates. Debian's packages are in the image's own
database, where scanners find them. ``pyproject.toml`` and ``Cargo.lock`` must be in the working directory.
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


def parts(layers: Sequence[str]) -> Iterator[Component]:
    """RaftKV, the installed packages and the engine's crates."""
    yield _part("pypi", "raftkv", tomllib.loads(PROJECT.read_text())["project"]["version"])
    folders = [str(found) for layer in layers for found in Path(layer).glob("opt/raftkv/lib/python3*/site-packages")]
    for found in distributions(path=folders):
        yield _part("pypi", found.metadata["Name"].lower().replace("_", "-"), found.version)
    for crate in tomllib.loads(CRATES.read_text())["package"]:
        if "source" in crate:  # the others are our own
            yield _part("cargo", crate["name"], crate["version"])


def main(target: str, *layers: str) -> None:
    """Writes the list."""
    whole = Component(type=ComponentType.APPLICATION, name="raftkv", bom_ref="raftkv")
    bom = Bom(components=parts(layers))
    bom.metadata.component = whole
    bom.register_dependency(whole, bom.components)
    Path(target).parent.mkdir(exist_ok=True)
    make_outputter(bom, OutputFormat.JSON, SchemaVersion.V1_6).output_to_file(target, allow_overwrite=True, indent=1)


if __name__ == "__main__":
    main(*sys.argv[1:])
