"""Compiles Go programs against Debian's sources of etcd, which requires no Go module proxy."""

from __future__ import annotations

import hashlib
import os
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path

from tools import ROOT, conda, debian

_PACKAGES = ("golang-etcd-server-dev", "golang-github-stretchr-testify-dev")
_GO = "go-nocgo=1.26"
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
    # GOROOT, GOFLAGS and the file of `go env -w` belong to the machine's own Go, and can break this one.
    settings["GOENV"] = "off"
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("GO", "CGO_"))}
    command = [conda.installed(_GO) / "go", *arguments]
    subprocess.run(command, cwd=directory, env=inherited | settings, timeout=_BUILD_TIMEOUT_SECONDS, check=True)


def binary(name: str, sources: Mapping[str, str]) -> Path:
    """Returns a program, and compiles it if its sources have changed. `sources` has the text of each file by name."""
    digest = hashlib.sha256("".join(sources[file] for file in sorted(sources)).encode()).hexdigest()
    built = etcd_root().with_name(f"{name}-{digest[:12]}")
    if not built.exists():
        unfinished = built.with_suffix(f".{os.getpid()}")
        with tempfile.TemporaryDirectory() as directory:
            for file, text in sources.items():
                Path(directory, file).write_text(text)
            run_go(Path(directory), "build", "-o", unfinished)
        unfinished.rename(built)
    return built
