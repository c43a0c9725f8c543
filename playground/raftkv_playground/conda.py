"""Installs binaries from conda-forge. This works on every distribution and requires no root.

The development tools use this module before the package is built, so it imports no other module of the package.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import re
import subprocess
import sys
from pathlib import Path

MIRROR_VARIABLE = "CONDA_FORGE_URL"
INSTALL_SECONDS = 900
_REASON_CHARACTERS = 1000


class DownloadError(Exception):
    """A package cannot be installed. The message names the package and the cause."""


def channel() -> str:
    """Returns conda-forge, or the URL of the mirror that replaces it."""
    return os.environ.get(MIRROR_VARIABLE) or "conda-forge"


def is_installed(package: str, cache: Path) -> bool:
    return os.path.exists(cache / package / "installed")  # noqa: PTH110 - Path.exists raises in an unreadable directory.


def installed(package: str, cache: Path) -> Path:
    """Returns the package's bin directory, and installs the package on first use. Raises `DownloadError`."""
    target = cache / package
    if is_installed(package, cache):
        return target / "bin"
    try:
        cache.mkdir(parents=True, exist_ok=True)
        with (cache / f"{package}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # Several playgrounds or tests can start at once.
            if not is_installed(package, cache):
                # A separate process keeps the installer's threads and package index out of the caller. It inherits
                # the lock, because it outlives a caller that is killed.
                command = [sys.executable, "-P", __file__, package, str(target)]
                subprocess.run(
                    command, check=True, timeout=INSTALL_SECONDS, capture_output=True, pass_fds=[lock.fileno()]
                )
                (target / "installed").touch()
    except subprocess.CalledProcessError as error:
        reason = _summarize(error.stderr.decode(errors="replace")) or f"exit code {error.returncode}"
        raise DownloadError(f"cannot install {package} from conda-forge: {reason}") from error
    except subprocess.TimeoutExpired as error:
        raise DownloadError(f"cannot install {package} within {INSTALL_SECONDS} s") from error
    except OSError as error:
        raise DownloadError(f"cannot install {package} into {cache}: {error}") from error
    return target / "bin"


def _summarize(output: str) -> str:
    """Returns rattler's chain of errors as one line, without repetitions and without a mirror's login."""
    causes = dict.fromkeys(" ".join(cause.split()) for cause in output.split("Caused by:"))
    return re.sub(r"(?<=://)[^/\s]*@", "", ": ".join(causes))[:_REASON_CHARACTERS]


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
