"""Selects the etcd that the benchmarks compare with: the binary that the variable ETCD names, or else Debian's."""

from __future__ import annotations

import atexit
import os
import re
import shutil
import subprocess
import tempfile
from functools import cache
from pathlib import Path

from tests.support.server.etcd_process import etcd_programs

_TOOLS = ("etcdctl", "etcdutl")
_VERSION_SECONDS = 60


def etcd_version(directory: Path) -> str:
    """Returns the version of the binary `etcd` in a directory. Raises `ValueError` if it reports none."""
    binary = directory / "etcd"
    try:
        done = subprocess.run(
            [binary, "--version"], capture_output=True, text=True, timeout=_VERSION_SECONDS, check=True
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise ValueError(f"{binary.resolve()} cannot be run: {error}; set ETCD to an etcd binary") from error
    found = re.search(r"^etcd Version: (\S+)", done.stdout, flags=re.MULTILINE)
    if found is None:
        raise ValueError(f"{binary.resolve()} does not report an etcd version; set ETCD to an etcd binary")
    return found[1]


@cache
def etcd_directory() -> Path:
    """Returns a directory with `etcd`, `etcdctl` and `etcdutl`, and prints the version of that etcd once.

    The tools are those next to the selected binary. Debian's are used for any that are missing there.

    Raises:
        ValueError: if ETCD does not name an etcd binary.
        PackageUnavailable: if Debian's packages are needed and cannot be downloaded.
    """
    if selected := os.environ.get("ETCD"):
        found = shutil.which(selected)
        if found is None:
            raise ValueError(f"ETCD={selected} is not an executable file; set it to an etcd binary")
        binary = Path(found).absolute()
        directory = Path(tempfile.mkdtemp(prefix="etcd-binaries-"))
        atexit.register(shutil.rmtree, directory, ignore_errors=True)
        (directory / "etcd").symlink_to(binary)
        for name in _TOOLS:
            tool = binary.with_name(name)
            (directory / name).symlink_to(tool if tool.exists() else etcd_programs() / name)
        if (tool := binary.with_name("benchmark")).exists():  # Debian does not package it
            (directory / tool.name).symlink_to(tool)
    else:
        directory = etcd_programs()
    print(f"etcd {etcd_version(directory)} ({selected or 'Debian'})", flush=True)
    return directory
