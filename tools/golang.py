"""Compiles Go programs against Debian's sources of etcd, which requires no Go module proxy."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from tools import ROOT, conda, debian

_PACKAGES = ("golang-etcd-server-dev", "golang-github-stretchr-testify-dev")
_BUILD_TIMEOUT_SECONDS = 1800


def etcd_root() -> Path:
    """Returns the directory into which etcd's sources and dependencies are unpacked. Raises `PackageUnavailable`."""
    return debian.unpacked(_PACKAGES, dependencies="golang-").parents[1].resolve()


def gopath() -> Path:
    return etcd_root() / "usr/share/gocode"


def run_go(directory: Path, *arguments: str | Path) -> None:
    """Runs the `go` command in a directory. The binaries that it builds are linked statically."""
    settings = {"GO111MODULE": "off", "GOPATH": str(gopath()), "CGO_ENABLED": "0", "GOTOOLCHAIN": "local"}
    settings["GOCACHE"] = str(ROOT / ".cache" / "go-build")
    command = [conda.installed("go-nocgo") / "go", *arguments]
    subprocess.run(command, cwd=directory, env=os.environ | settings, timeout=_BUILD_TIMEOUT_SECONDS, check=True)
