"""Programs from conda-forge, unpacked beside the system by micromamba.

For servers that Debian does not have. Nothing is installed outside of the cache folder.
"""

from __future__ import annotations

import fcntl
import shutil
import subprocess
from pathlib import Path

CACHE = Path(__file__).parents[1] / ".cache" / "conda"
_SECONDS = 300


class PackageUnavailable(Exception):
    """A package could not be had from conda-forge; the text says why."""


def installed(package: str, cache: Path = CACHE) -> Path:
    """The folder of a package's programs, which is made at the first call. `PackageUnavailable`."""
    target = cache / package
    done = target / "installed"
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / f"{package}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # tests run side by side
        if done.exists():
            return target / "bin"
        micromamba = shutil.which("micromamba")
        if micromamba is None:
            raise PackageUnavailable(f"there is no micromamba to install {package} with")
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
            said = (getattr(error, "stderr", "") or str(error)).strip().splitlines() or ["it did not say why"]
            raise PackageUnavailable(f"micromamba could not install {package}: {said[-1]}") from error
        done.touch()
        return target / "bin"
