"""Follows the README on a table of hosts: `make test-fresh-machine`.

An ordinary user unpacks `git archive HEAD` in a container of a minimal Debian, in a long path with a space. The only
packages that are added are make and those that `make up` asks for. The hosts then share that checkout and its build,
and mount this machine's Rust toolchain.
A container's options only take away from Docker's defaults, or imitate another host's mounts.
"""

from __future__ import annotations

import argparse
import os
import platform
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from functools import cache
from pathlib import Path

from tests.deployment.hosts import old_binaries, readme, workflow
from tests.deployment.hosts.containers import SHARED, USER, Machine, container, delete_shared
from tests.deployment.image.build import base_image, missing_prerequisite, rust_toolchain
from tools import EXIT_UNAVAILABLE, ROOT, PackageUnavailable, binaries
from tools.conda import installed

_NEWEST_PYTHON = "3.15"
_KILL_ALL = "tests.deployment.hosts.kill_all"
_HOST_TESTS = "make test-host demo INTERPRETED=1"
"""The part of `make test` that can depend on a host's limits and file systems."""
_COMMAND_SECONDS = 1800


def _run(*command: str | Path) -> bytes:
    return subprocess.check_output(command, cwd=ROOT, stdin=subprocess.DEVNULL, timeout=_COMMAND_SECONDS)


@cache
def _prepare_checkout() -> None:
    if missing := missing_prerequisite() if (ROOT / ".git").exists() else "this host requires a git clone":
        raise PackageUnavailable(missing)
    with container(image=base_image()) as machine:
        machine.run("tar -x", stdin=_run("git", "archive", "HEAD"))
        readme.install_prerequisites(machine)
        machine.run("ln -s /opt/rust/bin/{cargo{,-clippy,-fmt},clippy-driver,rust{c,doc,fmt}} /usr/local/bin", "root")
        _run("docker", "commit", machine.container, SHARED)


def _machine(*options: str, user: str = USER, rust: Path | None = None) -> AbstractContextManager[Machine]:
    _prepare_checkout()
    return container(f"--volume={rust or rust_toolchain()}:/opt/rust:ro", *options, user=user)


def _follow_readme(*options: str, tests: str = _HOST_TESTS) -> None:
    """Runs both commands in a container."""
    with _machine(*options) as machine:
        machine.run("rm /etc/apt/sources.list", "root")  # Other distributions have no Debian mirror.
        readme.run_example(machine)
        machine.run(tests)


def _download_python(machine: Machine, version: str) -> str:
    """Returns the path of another Python, which stays available to later containers."""
    prefix = f"/home/{USER}/python{version}"
    machine.run(f"make binaries; .venv/bin/python -P playground/raftkv_playground/conda.py python={version} {prefix}")
    # A distribution's Python trusts the system's CAs, which a package mirror may require.
    machine.run(f"ln -sf /etc/ssl/certs/ca-certificates.crt {prefix}/ssl/cert.pem")
    return f"{prefix}/bin/python3"


def docker() -> None:
    """Root in a default container, with a tmpfs on /tmp as on Debian 13 and Fedora, and old binaries on PATH."""
    with _machine("--tmpfs=/tmp:exec", *old_binaries.mounts(), user="root") as machine:
        old_binaries.put_on_path(machine)
        readme.run_example(machine)
        machine.run("make test")
        machine.run("rm -r build/bin")  # The next host must notice by itself that it has none of these binaries.


def small() -> None:
    """An ordinary user with one CPU, 4 GB, 1,024 descriptors, LANG=C, no IPv6, and noexec on /tmp."""
    limits = (f"--cpuset-cpus={min(os.sched_getaffinity(0))}", "--memory=4g", "--ulimit=nofile=1024:1024")
    no_ipv6 = ["--sysctl=net.ipv6.conf.all.disable_ipv6=1"] if Path("/proc/sys/net/ipv6").exists() else []
    _follow_readme(*limits, *no_ipv6, "--env=LANG=C", "--tmpfs=/tmp:noexec")


def nobarrier() -> None:
    """An ordinary user whose temporary directories are on ext4 without barriers, as on GitHub's runners."""
    if os.geteuid() != 0 or not Path("/dev/loop-control").exists():
        raise PackageUnavailable("mounting a file system requires root and loop devices")
    with tempfile.TemporaryDirectory(dir=ROOT / "build") as directory, ExitStack() as cleanup:
        image, mounted = Path(directory, "image"), Path(directory, "mounted")
        mounted.mkdir()
        _run("mkfs.ext4", "-q", image, "20G")
        _run("mount", "-o", "loop,nobarrier", image, mounted)
        cleanup.callback(_run, "umount", mounted)
        mounted.chmod(0o1777)
        with _machine(f"--volume={mounted}:/tmp", f"--volume={mounted}:/var/tmp") as machine:
            level = readme.run_example(machine)
            assert level == "kernel", level
            workflow.run_jobs(machine, _download_python(machine, workflow.RUNNER_PYTHON))


def gvisor() -> None:
    """Members and the playground under gVisor, on 9p. Debian 12's runsc also lacks a boot ID."""
    if os.geteuid() != 0 or shutil.which("runsc") is None:
        raise PackageUnavailable("gVisor requires root and the package runsc")
    binaries.control_plane()  # The sandbox has no network for the download.
    with tempfile.TemporaryDirectory() as state:
        sandbox = ("runsc", f"--root={state}", "--network=none", "--ignore-cgroups", "do", "--force-overlay=false")
        for module in (_KILL_ALL, "tests.deployment.e2e.demo"):
            print(_run(*sandbox, sys.executable, "-m", module).decode(), flush=True)


def windows() -> None:
    """A clone with the defaults of Git for Windows, which must have the same files as any other clone."""
    if not (ROOT / ".git").exists():
        raise PackageUnavailable("this host requires a git clone")
    with tempfile.TemporaryDirectory() as directory:
        for name, crlf, links in (("linux", False, True), ("windows", True, False)):
            settings = (f"--config=core.autocrlf={crlf}", f"--config=core.symlinks={links}")
            _run("git", "clone", "--quiet", "--shared", *settings, ROOT, Path(directory, name))
        _run("diff", "--recursive", "--brief", "--exclude=.git", f"{directory}/linux", f"{directory}/windows")


def arm64() -> None:
    """Emulated arm64 members, which open the files of killed x86-64 members and are then killed too."""
    if platform.machine() != "x86_64":
        raise PackageUnavailable("this host is emulated only on x86-64")
    with _machine(user="root") as machine:
        machine.run(f"make venv; tests/deployment/hosts/arm64.sh; .venv/bin/python -m {_KILL_ALL} build/arm64/raftkv")


def oldrust() -> None:
    """An ordinary user with the Rust of Ubuntu 24.04, for whom make downloads the required version."""
    installed(binaries.RUST)  # The host is skipped if the mirror lags behind conda-forge.
    with _machine(rust=installed("rust=1.75").parent) as machine:
        machine.run("cargo --version; rm -rf .venv/.built node/native/target")
        readme.run_example(machine)


def python() -> None:
    """The newest Python. It replaces the shared environment, so it runs last."""
    with _machine() as machine:
        newest = _download_python(machine, _NEWEST_PYTHON)
        machine.run(f"rm -r .venv; make lint PYTHON={newest}")
    _follow_readme(tests="make test")


HOSTS = {host.__name__: host for host in (docker, small, nobarrier, gvisor, windows, arm64, oldrust, python)}


def _result(host: Callable[[], None]) -> str:
    print(f"\n=== {host.__name__}: {host.__doc__}", flush=True)
    started = time.monotonic()
    try:
        host()
    except PackageUnavailable as error:
        return f"skipped: {error}"
    except (AssertionError, subprocess.SubprocessError) as error:
        print(os.fsdecode(getattr(error, "output", None) or ""), traceback.format_exc(), sep="\n", flush=True)
        return "FAILED"
    return f"passed in {time.monotonic() - started:.0f} s"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", metavar="NAME,...", default=",".join(HOSTS), help="defaults to %(default)s")
    names = parser.parse_args().only.split(",")
    if unknown := set(names) - HOSTS.keys():
        parser.error(f"there is no host {unknown.pop()}; choose from {', '.join(HOSTS)}")
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))  # so that the containers are deleted
    try:
        results = {name: _result(host) for name, host in HOSTS.items() if name in names}
    finally:
        if shutil.which("docker"):
            delete_shared()
    for name, result in results.items():
        print(f"{name:<12}{result}")
    if "FAILED" in results.values():
        return 1
    return EXIT_UNAVAILABLE if any(result.startswith("skipped") for result in results.values()) else 0


if __name__ == "__main__":
    sys.exit(main())
