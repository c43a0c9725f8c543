"""Installs binaries from conda-forge with micromamba.

The tests use this for servers that Debian does not package. Nothing is installed outside the cache directory.
"""

from __future__ import annotations

import fcntl
import shutil
import subprocess
from pathlib import Path

CACHE = Path(__file__).parents[1] / ".cache" / "conda"
_SECONDS = 300


class PackageUnavailable(Exception):
    """A package could not be installed from conda-forge."""


def installed(package: str, cache: Path = CACHE) -> Path:
    """Returns the package's bin directory, and installs the package on first use. Raises `PackageUnavailable`."""
    target = cache / package
    done = target / "installed"
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / f"{package}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Tests run in parallel.
        if done.exists():
            return target / "bin"
        micromamba = shutil.which("micromamba")
        if micromamba is None:
            raise PackageUnavailable(f"cannot install {package}: micromamba is not on the PATH")
        command = [
            micromamba,
            "create",
            "--yes",
            "--quiet",
            "--prefix",
            str(target),
            "--channel",
            "conda-forge",
            package,
        ]
        try:
            subprocess.run(command, check=True, timeout=_SECONDS, capture_output=True, text=True)
        except (OSError, subprocess.SubprocessError) as error:
            lines = (getattr(error, "stderr", "") or str(error)).strip().splitlines() or ["no error output"]
            raise PackageUnavailable(f"micromamba could not install {package}: {lines[-1]}") from error
        done.touch()
        return target / "bin"
