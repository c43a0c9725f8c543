"""Installs binaries from conda-forge into `build/downloads`, with the playground's downloader."""

from __future__ import annotations

import sys
from pathlib import Path

from tools import DOWNLOADS, ROOT, PackageUnavailable

sys.path.append(str(ROOT / "playground"))  # make downloads Rust before it can install the package.

from raftkv_playground import conda

CACHE = DOWNLOADS / "conda"
channel = conda.channel


def installed(package: str, cache: Path = CACHE) -> Path:
    """Returns the package's bin directory, and installs the package on first use. Raises `PackageUnavailable`."""
    try:
        return conda.installed(package, cache)
    except conda.DownloadError as error:
        raise PackageUnavailable(str(error)) from error
