"""The latest result of each suite of `make test-all`, so that the level can run in parts."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
import threading
from collections.abc import Sequence
from itertools import chain
from pathlib import Path
from typing import Any

_GENERATED = ("build", "dist", "target", "__pycache__")


def source_version(root: Path, directories: Sequence[str] = (".",)) -> str:
    """Returns the commit. If `directories` have changes, or in a tarball, it adds a digest of their files."""
    commit = "files"
    if (root / ".git").exists():
        commit = subprocess.check_output(["git", "rev-parse", "--short=8", "HEAD"], cwd=root, text=True).strip()
        if not subprocess.check_output(["git", "status", "--porcelain", "--", *directories], cwd=root):
            return commit
    digest = hashlib.sha256()
    for directory, children, files in chain.from_iterable(os.walk(root / top) for top in directories):
        children[:] = sorted(filter(_is_source, children))
        for name in sorted(filter(_is_source, files)):
            digest.update(os.fsencode(name) + Path(directory, name).read_bytes())
    return f"{commit}+{digest.hexdigest()[:8]}"


def make_settings(makeflags: str) -> str:
    """Returns the variables on make's command line that can shorten a suite, such as ``CHAOS_SECONDS=10``."""
    variables = makeflags.partition("-- ")[2].split()
    return " ".join(sorted(word for word in variables if not word.startswith(("SUITES=", "PARALLEL=", "STATUS="))))


def _is_source(name: str) -> bool:
    return not (name.startswith(".") or name.endswith((".so", ".egg-info")) or name in _GENERATED)


class SuiteRecord:
    """A JSON file that maps each suite to its latest outcome and the source version on which it ran."""

    def __init__(self, path: Path, version: str, settings: str = "") -> None:
        self._settings = settings
        self._path = path
        self._version = version
        self._lock = threading.Lock()
        self._entries: dict[str, dict[str, Any]] = json.loads(path.read_text()) if path.exists() else {}

    def add(self, name: str, result: str, seconds: float, skipped: int) -> None:
        """Stores a result immediately, so that an interrupted run keeps it."""
        with self._lock:
            self._entries[name] = {
                "result": result,
                "seconds": round(seconds),
                "commit": self._version,
                "settings": self._settings,
                "skipped": skipped,
            }
            self._path.parent.mkdir(parents=True, exist_ok=True)
            partial = self._path.with_suffix(".partial")
            partial.write_text(json.dumps(self._entries, indent=2))
            partial.replace(self._path)

    def is_current(self, name: str) -> bool:
        """Whether the suite has passed on the current sources, with the current settings."""
        entry = self._entries.get(name, {})
        return (entry.get("result"), entry.get("commit"), entry.get("settings")) == (
            "passed",
            self._version,
            self._settings,
        )

    def describe(self, name: str) -> str:
        """Returns the suite's latest result and commit, and reports a result that is missing or out of date."""
        if (entry := self._entries.get(name)) is None:
            return "missing"
        parts = (
            f"{entry['result']} on {entry['commit']}",
            entry["settings"] and f"with {entry['settings']}",
            entry["skipped"] and f"{entry['skipped']} skipped",
            entry["commit"] != self._version and "out of date",
        )
        return ", ".join(filter(None, parts))
