"""Decides which external binaries on PATH are usable, and downloads pinned versions of the others.

Rust, kubectl and etcdctl are linked into `build/bin`, which precedes the user's own versions on PATH. The tests
download Helm when they first need it. They never use the machine's etcd, Go or promtool. The playground
finds Kubernetes' control plane itself, and `control_plane` lets a test skip if that fails.
"""

from __future__ import annotations

import argparse
import hashlib
import operator
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import TypeVar

from tools import BINARIES, ROOT, PackageUnavailable
from tools.conda import channel, installed

# isort: split
# tools.conda has made the playground importable.
from raftkv_playground import programs
from raftkv_playground.conda import DownloadError

RUST_VERSION = tomllib.loads((ROOT / "node/native/Cargo.toml").read_text())["package"]["rust-version"]
RUST = f"rust={RUST_VERSION}"
"""The toolchain for machines without a usable one."""
_RUST_BINARIES = ("cargo", "rustc", "rustdoc", "cargo-clippy", "clippy-driver", "cargo-fmt", "rustfmt")
_VERSION_SECONDS = 60
_Result = TypeVar("_Result")


@dataclass(frozen=True)
class Client:
    """A command-line client, and the range of its minor versions with which the README and the tests have been run."""

    name: str
    package: str
    """The pinned package on conda-forge."""
    version_arguments: tuple[str, ...]
    oldest: tuple[int, int]
    newest: tuple[int, int]

    def find(self) -> str | None:
        """Returns the path of the client on PATH, or None if it is missing, broken or of another version."""
        path = shutil.which(self.name)
        return path if path and self.oldest <= _version(path, *self.version_arguments) <= self.newest else None

    @property
    def requirement(self) -> str:
        """The name with the usable versions, for example `kubectl 1.29 to 1.34`."""
        versions = (f"{major}.{minor}" for major, minor in sorted({self.oldest, self.newest}))
        return f"{self.name} {' to '.join(versions)}"

    @property
    def skip_reason(self) -> str:
        return f"{self.requirement} is not installed (make binaries)"


KUBECTL = Client("kubectl", "kubernetes-client=1.34", ("version", "--client"), (1, 29), (1, 34))
ETCDCTL = Client("etcdctl", "etcd=3.4", ("version",), (3, 4), (3, 5))
HELM = Client("helm", "kubernetes-helm=4.2", ("version", "--short"), (4, 2), (4, 2))


@cache
def _version(path: str, *arguments: str) -> tuple[int, ...]:
    """Returns the major and minor version that a binary prints first, or an empty tuple if the binary fails."""
    # Some wrappers of kubectl choose their version by asking the current context's server.
    environment = os.environ | {"KUBECONFIG": os.devnull}
    try:
        output = subprocess.check_output(
            [path, *arguments],
            env=environment,
            stdin=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            timeout=_VERSION_SECONDS,
        )
    except (OSError, subprocess.SubprocessError):
        return ()
    found = re.search(rb"(\d+)\.(\d+)\.\d", output)
    return tuple(map(int, found.groups())) if found else ()


def has_usable_rust() -> bool:
    """Whether the machine's own cargo and rustc can build the engine. Most distributions package an older version.

    PINNED_RUST=1 also rejects a newer version, because each clippy adds lints.
    """
    required = tuple(map(int, RUST_VERSION.split(".")))
    is_usable = operator.eq if os.environ.get("PINNED_RUST") else operator.ge
    own = os.pathsep.join(directory for directory in os.get_exec_path() if Path(directory) != BINARIES)
    paths = (shutil.which(name, path=own) for name in ("cargo", "rustc"))
    return all(path and is_usable(_version(path, "--version"), required) for path in paths)


def control_plane() -> programs.Programs:
    """Returns the Kubernetes binaries that the playground runs. Raises `PackageUnavailable`."""
    return _require(programs.find)


def kubernetes_package() -> Path:
    """Returns the bin directory of the playground's download, which also has kubeadm. Raises `PackageUnavailable`."""
    return _require(programs.download)


def _require(obtain: Callable[[], _Result]) -> _Result:
    if isinstance(result := _attempt(obtain), DownloadError):
        raise PackageUnavailable(str(result))
    return result


@cache
def _attempt(obtain: Callable[[], _Result]) -> _Result | DownloadError:
    """Also remembers a failure, because each test would otherwise wait for the same timeout."""
    try:
        return obtain()
    except DownloadError as error:
        return error


def _link(package: str, *names: str) -> None:
    links = [BINARIES / name for name in names]
    if all(link.is_symlink() and link.exists() and package in link.readlink().parts for link in links):
        return
    print(f"Downloading {names[0]} into build/", flush=True)
    directory = installed(package)
    BINARIES.mkdir(parents=True, exist_ok=True)
    for link in links:
        link.unlink(missing_ok=True)
        link.symlink_to(directory / link.name)


def link_rust() -> None:
    """Downloads Rust unless the machine's own is usable. Exits if the download fails."""
    if has_usable_rust():
        for name in _RUST_BINARIES:  # An earlier download would hide the machine's own version.
            (BINARIES / name).unlink(missing_ok=True)
        return
    try:
        _link(RUST, *_RUST_BINARIES)
    except PackageUnavailable as error:
        remedy = f"Install Rust {RUST_VERSION} from https://rustup.rs or set CONDA_FORGE_URL, and run make again."
        sys.exit(f"{error}\n{remedy}")


def link_clients(*, retry: bool = False) -> None:
    """Downloads the optional clients, unless a download from the same channel has failed before.

    Behind a firewall that drops packets, each attempt would delay every run of make by half a minute.
    """
    failed = BINARIES / f".failed-{hashlib.sha256(channel().encode()).hexdigest()[:16]}"
    if retry:
        failed.unlink(missing_ok=True)
    missing = [client for client in (KUBECTL, ETCDCTL) if client.find() is None]
    while missing and not failed.exists():
        try:
            _link(missing[0].package, missing[0].name)
            del missing[0]
        except PackageUnavailable as error:
            print(error, file=sys.stderr)
            BINARIES.mkdir(parents=True, exist_ok=True)
            failed.touch()
    if missing:
        print(
            f"Continuing without {' and '.join(client.requirement for client in missing)}, because a download failed. "
            "Run make binaries to retry, set CONDA_FORGE_URL to a mirror, or use your package manager.",
            file=sys.stderr,
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--retry", action="store_true", help="repeat a failed download of kubectl or etcdctl")
    options = parser.parse_args()
    link_rust()
    link_clients(retry=options.retry)


if __name__ == "__main__":
    main()
