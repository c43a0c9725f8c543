"""Downloads Rust, kubectl and etcdctl if this machine lacks them, and links them into `build/bin`."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tomllib

from tools import BINARIES, ROOT, PackageUnavailable
from tools.conda import installed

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


def main() -> None:
    if os.environ.get("PINNED_RUST") or not has_recent_cargo():
        try:
            _link(RUST, *_RUST_BINARIES)
        except PackageUnavailable as error:
            sys.exit(f"{error}\nInstall Rust from https://rustup.rs, and run make again.")
    for name, package in _CLIENTS.items():
        if shutil.which(name) is None:
            try:
                _link(package, name)
            except PackageUnavailable as error:
                print(f"{error}\nContinuing without {name}. Install it manually to use it.", file=sys.stderr)


if __name__ == "__main__":
    main()
