"""Prints the license notices of the third-party code that is linked into the engine.

``setup.py`` puts the output into every wheel. The texts come from the sources that cargo has downloaded for the build,
including the C sources of nghttp2, which the crate libnghttp2-sys bundles.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

_MANIFEST = Path(__file__).parents[1] / "node" / "native" / "Cargo.toml"
_LICENSE_FILE = re.compile(r"licen[cs]e|copying|copyright|notice", re.IGNORECASE)
_INTRODUCTION = """RaftKV's engine contains the following third-party software.
It also contains parts of Rust's standard library (MIT OR Apache-2.0, copyright The Rust Project Developers).
"""


def _cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked", f"--manifest-path={_MANIFEST}"], encoding="utf-8")


def notices() -> str:
    """Returns the name, the authors and the license files of each linked crate."""
    tree = _cargo("tree", "--edges=normal,no-proc-macro", "--prefix=none", "--color=never")
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    (platform,) = re.findall(r"^host: (\S+)", subprocess.check_output(["cargo", "-vV"], text=True), re.MULTILINE)
    sections = [_INTRODUCTION]
    for crate in json.loads(_cargo("metadata", "--format-version=1", f"--filter-platform={platform}"))["packages"]:
        if not crate["source"] or (crate["name"], crate["version"]) not in linked:
            continue
        title = f"===== {crate['name']} {crate['version']} ({crate['license']})"
        sections.append("\n".join([title, *crate["authors"], crate["repository"] or "", ""]))
        root = Path(crate["manifest_path"]).parent
        for file in sorted([*root.glob("*"), *root.glob("*/*")]):
            if file.is_file() and _LICENSE_FILE.match(file.name):
                sections.append(f"--- {file.relative_to(root)}\n\n{file.read_text('utf-8', 'replace')}")
    return "\n".join(sections)


if __name__ == "__main__":
    sys.stdout.buffer.write(notices().encode())
