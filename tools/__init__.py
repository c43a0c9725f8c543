"""Development tools that the Makefile runs: test levels, generated files, and downloads of external binaries."""

from pathlib import Path

ROOT = Path(__file__).parents[1]
DOWNLOADS = (ROOT / "build" / "downloads").resolve()
"""In CI this is a link to a cache. Installed packages contain their own path, which must outlive the clone."""
BINARIES = ROOT / "build" / "bin"
"""Links to the downloaded binaries that this machine lacks. The Makefile and the tests put it first on PATH."""
EXIT_UNAVAILABLE = 77
"""The exit code of a script for a missing prerequisite. Outside CI, its suite then counts as skipped."""


class PackageUnavailable(Exception):
    """A package or an earlier release cannot be obtained on this machine. A test that raises this is skipped."""
