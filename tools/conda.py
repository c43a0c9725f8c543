"""Installs binaries from conda-forge into `build/downloads`. This works on every distribution and requires no root."""

from __future__ import annotations

import asyncio
import fcntl
import os
import subprocess
import sys
from pathlib import Path

from tools import DOWNLOADS, ROOT, PackageUnavailable

CACHE = DOWNLOADS / "conda"
_INSTALL_SECONDS = 900


def channel() -> str:
    """Returns conda-forge, or the URL of the mirror that replaces it."""
    return os.environ.get("CONDA_FORGE_URL") or "conda-forge"


def installed(package: str, cache: Path = CACHE) -> Path:
    """Returns the package's bin directory, and installs the package on first use. Raises `PackageUnavailable`."""
    target = cache / package
    done = target / "installed"
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / f"{package}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Tests run in parallel.
        if not done.exists():
            # A separate process keeps the installer's threads and package index out of the calling test.
            command = [sys.executable, "-m", "tools.conda", package, str(target)]
            try:
                subprocess.run(command, cwd=ROOT, check=True, timeout=_INSTALL_SECONDS, capture_output=True, text=True)
            except subprocess.CalledProcessError as error:
                reason = " ".join(error.stderr.split())[-200:] or f"exit code {error.returncode}"
                raise PackageUnavailable(f"cannot install {package} from conda-forge: {reason}") from error
            except subprocess.TimeoutExpired as error:
                raise PackageUnavailable(f"cannot install {package} within {_INSTALL_SECONDS} s") from error
            done.touch()
    return target / "bin"


async def _install(package: str, target: Path) -> None:
    from rattler import Gateway, VirtualPackage, install, solve

    index = Gateway(cache_dir=target.parent / ".index")
    records = await solve([channel()], [package], gateway=index, virtual_packages=VirtualPackage.detect())
    await install(records, target, cache_dir=target.parent / ".packages", show_progress=False)


if __name__ == "__main__":
    try:
        asyncio.run(_install(sys.argv[1], Path(sys.argv[2])))
    except Exception as failure:  # rattler's exceptions have no common base class.
        sys.exit(str(failure))
    os._exit(0)  # rattler's threads can crash an interpreter that is shutting down.
