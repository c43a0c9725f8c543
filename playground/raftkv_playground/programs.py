"""Finds Kubernetes' API server, controller manager and scheduler on PATH, or downloads them into the user's cache."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from raftkv_playground import conda

VERSION = "1.34"
"""The minor version of Kubernetes with which the playground is tested."""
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
    """Returns the binaries on PATH if all have the tested version, and otherwise the downloaded binaries.

    Raises `conda.DownloadError` with the cause and the remedies.
    """
    on_path = [Path(path).absolute() for path in map(shutil.which, NAMES) if path]
    if len(on_path) == len(NAMES) and all(map(_has_tested_version, on_path)):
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
            f"{NAMES[0]}, {NAMES[1]} and {NAMES[2]} of Kubernetes {VERSION} on PATH."
        ) from error


def _has_tested_version(binary: Path) -> bool:
    try:
        output = subprocess.check_output(
            [binary, "--version"], stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL, timeout=_VERSION_SECONDS
        )
    except (OSError, subprocess.SubprocessError):
        return False
    return output.startswith(f"Kubernetes v{VERSION}.".encode())
