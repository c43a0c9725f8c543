"""Regenerates the Python and Rust locks, and the pinned build requirements of each pyproject.toml: `make lock`.

A locked version is kept unless it is selected for an upgrade or no longer satisfies its requirement.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tomllib
from collections import Counter
from pathlib import Path

from tools import ROOT

_AS_TESTED = "--constraints=requirements.lock"
TOOLS_LOCK = "requirements-tools.lock"
LOCKS = {
    "requirements.lock": ("pyproject.toml", "--extra=dev", "--group=build"),
    "requirements-runtime.lock": ("pyproject.toml", "--extra=s3", _AS_TESTED),
    TOOLS_LOCK: ("--group=build", "--group=tools", _AS_TESTED),
    "requirements-docs.lock": ("--group=docs",),
}
"""The inputs of each Python lock, in the order in which the locks are resolved."""
_BACKENDS = {"client/pyproject.toml": "setuptools", "operator/pyproject.toml": "flit-core"}


def pins(lock: str) -> list[tuple[str, str]]:
    """Returns the names and versions in a lock's text. A package may have another version for a newer Python."""
    return re.findall(r"^([\w.-]+)==([^\s;]+)", lock, re.MULTILINE)


def _name(requirement: str) -> str:
    return re.sub(r"[-_.]+", "-", re.split(r"[<=>!~ ]", requirement)[0]).lower()


def _python_bounds() -> list[str]:
    """Returns the oldest supported version of Python, and the first version that is too new."""
    return re.findall(r"[\d.]+", tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["requires-python"])


def _resolve(*arguments: str, stdin: str = "") -> str:
    command = [sys.executable, "-m", "uv", "pip", "compile", "--universal", f"--python-version={_python_bounds()[0]}"]
    command += [f"--python={sys.executable}", "--fork-strategy=fewest", "--custom-compile-command=make lock"]
    mirror = {"UV_DEFAULT_INDEX": index} if (index := os.environ.get("PIP_INDEX_URL")) else {}
    return subprocess.check_output([*command, *arguments], cwd=ROOT, env=mirror | os.environ, input=stdin, text=True)


def _write_build_requirements(project: str, requirements: list[str]) -> None:
    text = "requires = [\n" + "".join(f'  "{requirement}",\n' for requirement in requirements) + "]"
    file = ROOT / project
    file.write_text(re.sub(r"(?ms)^requires = \[.*?\]$", text, file.read_text(), count=1))


def _split_pins(lock: str, upgraded: str) -> str:
    """Returns the lines of the packages that have several versions. uv would replace them with the newest one."""
    text = (ROOT / lock).read_text()
    counts = Counter(name for name, _ in pins(text) if name != upgraded)
    return "\n".join(line for line in text.splitlines() if counts[line.partition("==")[0]] > 1)


def _lock_python(package: str, *, upgrade_all: bool) -> None:
    upgrade = (["--upgrade"] if upgrade_all else []) + ([f"--upgrade-package={package}"] if package else [])
    for lock, inputs in LOCKS.items():
        kept = "" if upgrade_all or _AS_TESTED in inputs else _split_pins(lock, _name(package))
        _resolve(*inputs, *upgrade, *(["--constraints=-"] if kept else []), f"--output-file={lock}", stdin=kept)
    # `pip install` reads no lock when it creates its build environment, so the pins are repeated in the projects.
    supported = f"; python_version < '{_python_bounds()[1]}'"
    build = pins(_resolve("--group=build", _AS_TESTED))
    _write_build_requirements(
        "pyproject.toml", [f"{name}=={version}{'' if name == 'setuptools' else supported}" for name, version in build]
    )
    versions = dict(pins((ROOT / TOOLS_LOCK).read_text()))
    for project, backend in _BACKENDS.items():
        _write_build_requirements(project, [f"{backend}=={versions[backend]}"])


def _locks_package(requirement: str) -> bool:
    return any(_name(requirement) in dict(pins((ROOT / lock).read_text())) for lock in LOCKS)


def _locks_crate(directory: Path, crate: str) -> bool:
    locked = tomllib.loads((directory / "Cargo.lock").read_text())["package"]
    return any(crate in (one["name"], f"{one['name']}@{one['version']}") for one in locked)


def main() -> None:
    parser = argparse.ArgumentParser(prog="make lock", description=__doc__)
    parser.add_argument("crates", nargs="+", type=Path, help="the directories that contain a Cargo.lock")
    parser.add_argument("--package", default="", help="upgrade this Python package: NAME or NAME==VERSION")
    parser.add_argument("--crate", help="upgrade this crate")
    parser.add_argument("--upgrade", action="store_true", help="upgrade all packages and crates")
    options = parser.parse_args()
    # uv ignores an unknown name, so a typo would look like a successful update.
    if options.package and not _locks_package(options.package):
        sys.exit(f"No lock contains the Python package {options.package}. Check the name, or use CRATE= for a crate.")
    selected = [directory for directory in options.crates if options.crate and _locks_crate(directory, options.crate)]
    if options.crate and not selected:
        sys.exit(f"No lock contains the crate {options.crate}. Check the name, or use PACKAGE= for a Python package.")
    try:
        _lock_python(options.package, upgrade_all=options.upgrade)
        for directory in options.crates:
            scope = [options.crate if directory in selected else "--workspace"]
            subprocess.run(["cargo", "update", *([] if options.upgrade else scope)], cwd=directory, check=True)
    except subprocess.CalledProcessError:
        sys.exit("The locks are incomplete. Correct the error above, and run make lock again.")


if __name__ == "__main__":
    main()
