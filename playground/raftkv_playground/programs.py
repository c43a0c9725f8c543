"""Finds Kubernetes' API server, controller manager and scheduler on PATH, or downloads them into the user's cache."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from raftkv_playground import conda

VERSION = "1.34"
"""The minor version of Kubernetes with which the playground is tested."""
OLDEST_VERSION = "1.30"
"""The oldest version that RaftKV supports. The playground accepts it and every later one from PATH."""
PACKAGE = f"kubernetes-server={VERSION}.3"
NAMES = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
_VERSION_SECONDS = 60


class Programs(NamedTuple):
    """The paths of the binaries, in the order of `NAMES`."""

    api_server: Path
    controller_manager: Path
    scheduler: Path


def cache() -> Path:
    """Returns the directory that holds the download."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute() / "raftkv"


def find() -> Programs:
    """Returns the binaries on PATH if all have the same supported version, and otherwise the downloaded binaries.

    Raises `conda.DownloadError` with the cause and the remedies.
    """
    on_path = [Path(path).absolute() for path in map(shutil.which, NAMES) if path]
    if len(on_path) == len(NAMES) and _share_a_supported_version(on_path):
        return Programs(*on_path)
    directory = download()
    return Programs(*(directory / name for name in NAMES))


def download() -> Path:
    """Returns the bin directory of the pinned package, and downloads it on first use. Raises `conda.DownloadError`."""
    if not conda.is_installed(PACKAGE, cache()):
        print(f"Downloading Kubernetes {VERSION} (about 100 MB, only once) into {cache()} ...", file=sys.stderr)
    try:
        return conda.installed(PACKAGE, cache())
    except conda.DownloadError as error:
        raise conda.DownloadError(
            f"{str(error).rstrip('.')}. Set {conda.MIRROR_VARIABLE} to a mirror of conda-forge, or put "
            f"{NAMES[0]}, {NAMES[1]} and {NAMES[2]} of Kubernetes {OLDEST_VERSION} or later on PATH."
        ) from error


def _share_a_supported_version(binaries: list[Path]) -> bool:
    versions = set(map(_minor_version, binaries))
    return len(versions) == 1 and min(versions) >= tuple(map(int, OLDEST_VERSION.split(".")))


def _minor_version(binary: Path) -> tuple[int, ...]:
    """Returns the major and minor version of a binary, or an empty tuple if it reports none."""
    try:
        output = subprocess.check_output(
            [binary, "--version"], stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL, timeout=_VERSION_SECONDS
        )
    except (OSError, subprocess.SubprocessError):
        return ()
    found = re.match(rb"Kubernetes v(\d+)\.(\d+)\.", output)
    return tuple(map(int, found.groups())) if found else ()
