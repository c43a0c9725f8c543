"""Selects the etcd that the benchmarks compare with: the binary that the variable ETCD names, or else Debian's."""

from __future__ import annotations

import os
import re
import subprocess
from functools import cache
from pathlib import Path

from tests.support.server.etcd_process import etcd_programs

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

    Raises:
        ValueError: if ETCD does not name an etcd binary.
        PackageUnavailable: if Debian's packages are needed and cannot be downloaded.
    """
    directory = etcd_programs()
    print(f"etcd {etcd_version(directory)} ({os.environ.get('ETCD') or 'Debian'})", flush=True)
    return directory
