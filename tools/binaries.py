"""Downloads Rust, kubectl and etcdctl if this machine lacks them, and links them into `build/bin`."""

from __future__ import annotations

import argparse
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tomllib

from tools import BINARIES, ROOT, PackageUnavailable
from tools.conda import channel, installed

RUST = "rust=1.95"
"""The toolchain for machines without a recent one. PINNED_RUST=1 always uses it, because each clippy adds lints."""
_RUST_BINARIES = ("cargo", "rustc", "rustdoc", "cargo-clippy", "clippy-driver", "cargo-fmt", "rustfmt")
_CLIENTS = {"kubectl": "kubernetes-client", "etcdctl": "etcd"}


def _version(text: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", text)[:2]]


def has_recent_cargo() -> bool:
    """Whether the cargo on PATH can build the engine. Most distributions package an older version."""
    if shutil.which("cargo") is None:
        return False
    required = tomllib.loads((ROOT / "node/native/Cargo.toml").read_text())["package"]["rust-version"]
    found = subprocess.run(["cargo", "--version"], capture_output=True, text=True, check=False).stdout
    return _version(found) >= _version(required)


def _link(package: str, *names: str) -> None:
    if all((BINARIES / name).exists() for name in names):
        return
    print(f"Downloading {names[0]} into build/", flush=True)
    directory = installed(package)
    BINARIES.mkdir(parents=True, exist_ok=True)
    for name in names:
        (BINARIES / name).unlink(missing_ok=True)
        (BINARIES / name).symlink_to(directory / name)


def link_clients(*, retry: bool = False) -> None:
    """Downloads the optional clients, unless a download from the same channel has failed before.

    Behind a firewall that drops packets, each attempt would delay every run of make by half a minute.
    """
    failed = BINARIES / f".failed-{hashlib.sha256(channel().encode()).hexdigest()[:16]}"
    if retry:
        failed.unlink(missing_ok=True)
    missing = [name for name in _CLIENTS if shutil.which(name) is None]
    while missing and not failed.exists():
        try:
            _link(_CLIENTS[missing[0]], missing[0])
            del missing[0]
        except PackageUnavailable as error:
            print(error, file=sys.stderr)
            BINARIES.mkdir(parents=True, exist_ok=True)
            failed.touch()
    if missing:
        print(
            f"Continuing without {' and '.join(missing)}, because a download failed. "
            "Run make binaries to retry, set CONDA_FORGE_URL to a mirror, or use your package manager.",
            file=sys.stderr,
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--retry", action="store_true", help="repeat a failed download of kubectl or etcdctl")
    options = parser.parse_args()
    if os.environ.get("PINNED_RUST") or not has_recent_cargo():
        try:
            _link(RUST, *_RUST_BINARIES)
        except PackageUnavailable as error:
            sys.exit(f"{error}\nInstall Rust from https://rustup.rs or set CONDA_FORGE_URL, and run make again.")
    link_clients(retry=options.retry)


if __name__ == "__main__":
    main()
