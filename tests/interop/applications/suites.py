"""The third-party client suites, which are downloaded from their registries into ``.cache/clients``."""

from __future__ import annotations

import json
import shlex
import shutil
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

CACHE = Path(__file__).parents[3] / ".cache" / "clients"
_SECONDS = 1800
_DONE = ".ready"


@dataclass(frozen=True)
class Suite:
    """The test suite of one client, and the server that it requires."""

    name: str
    package: str
    version: str
    members: int
    """Cluster size. A three-member suite expects the names that its own tooling assigns (``pifpaf0`` and so on)."""
    tests: tuple[str, ...]
    """Arguments for pytest, or the names of Cargo test targets."""
    needs: tuple[str, ...] = ()
    """Packages to install besides the client."""
    environment: dict[str, str] = field(default_factory=dict)
    flags: tuple[str, ...] = ()
    """Extra flags for the server."""
    first: str = ""
    """Shell command that prepares the server before the tests, as the suite's instructions require."""

    @property
    def folder(self) -> Path:
        return CACHE / f"{self.package}-{self.version}"

    @property
    def python(self) -> Path:
        """The interpreter of the environment that has this version of the client."""
        return python_of(self.folder.name)

    def prepare(self) -> None:
        """Downloads the sources and builds the test environment, unless they are cached."""
        if not (self.folder / _DONE).exists():
            shutil.rmtree(self.folder, ignore_errors=True)
            self._fetch()
            (self.folder / _DONE).touch()

    def _fetch(self) -> None:
        """Downloads the source distribution from PyPI. Its tests run against the package as installed from PyPI."""
        wanted = f"{self.package}=={self.version}"
        pip = (sys.executable, "-m", "pip", "--disable-pip-version-check")
        _run(*pip, "download", "--quiet", "--no-deps", "--no-binary", ":all:", "--dest", CACHE, wanted)
        _run("tar", "--extract", "--file", self.folder.with_name(f"{self.folder.name}.tar.gz"), "--directory", CACHE)
        make_environment(self.folder.name, wanted, *self.needs)

    def command(self, results: Path) -> list[str]:
        """Returns the command that runs the tests and writes their outcomes to `results`."""
        return [
            str(self.python),
            "-m",
            "pytest",
            "-p",
            "no:cacheprovider",
            f"--junitxml={results}",
            *self.tests,
        ]


class Crate(Suite):
    """A Rust client whose published crate includes its tests."""

    def _fetch(self) -> None:
        """Has cargo unpack the crate into its registry cache, then builds a writable copy."""
        asking = CACHE / "asking"
        asking.mkdir(parents=True, exist_ok=True)
        (asking / "Cargo.toml").write_text(
            f'[package]\nname = "asking"\nversion = "0.0.0"\nedition = "2024"\n[lib]\npath = "lib.rs"\n'
            f'[dependencies]\n{self.package} = "={self.version}"\n[workspace]\n'
        )
        (asking / "lib.rs").touch()
        told = json.loads(_run("cargo", "metadata", "--quiet", "--format-version", "1", folder=asking))
        manifest = next(one["manifest_path"] for one in told["packages"] if one["name"] == self.package)
        shutil.copytree(Path(manifest).parent, self.folder)
        _run(*self._cargo(), "--no-run", folder=self.folder)

    def _cargo(self) -> tuple[str, ...]:
        """Returns the `cargo test` command."""
        return _cargo("test", *(word for test in self.tests for word in ("--test", test)))

    def command(self, results: Path) -> list[str]:
        run = shlex.join(self._cargo()).replace("--quiet", "--offline --no-fail-fast")
        return ["sh", "-c", f"{run} -- --test-threads=1 2>&1 | tee {shlex.quote(str(results))}"]


def _cargo(command: str, *arguments: str) -> tuple[str, ...]:
    """Returns a cargo command that builds in the cache. etcd-client requires protoc, which grpc_tools provides."""
    CACHE.mkdir(parents=True, exist_ok=True)
    protoc = CACHE / "protoc"
    protoc.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m grpc_tools.protoc "$@"\n')
    protoc.chmod(0o755)
    variables = (f"PROTOC={protoc}", f"CARGO_TARGET_DIR={CACHE / 'target'}", "CARGO_PROFILE_DEV_DEBUG=false")
    return ("env", *variables, "cargo", command, "--quiet", "--locked", *arguments)


def build_etcd_client_probe() -> Path:
    """Builds the crate in ``etcd_client``, and returns its binary."""
    _run(*_cargo("build"), folder=Path(__file__).with_name("etcd_client"))
    return CACHE / "target" / "debug" / "raftkv-etcd-client-probe"


def python_of(name: str) -> Path:
    """Returns the interpreter of the named virtual environment."""
    return CACHE / "environments" / name / "bin" / "python"


def make_environment(name: str, *packages: str) -> Path:
    """Creates a virtual environment with these packages, unless it is cached. Returns its interpreter."""
    python = python_of(name)
    done = python.parents[1] / _DONE
    if not done.exists():
        _run(sys.executable, "-m", "venv", "--clear", python.parents[1])
        _run(python, "-m", "pip", "--disable-pip-version-check", "install", "--quiet", *packages)
        done.touch()
    return python


def _run(*command: str | Path, folder: Path = CACHE) -> str:
    """Runs a command and returns its standard output. Standard error goes to the terminal."""
    CACHE.mkdir(parents=True, exist_ok=True)
    done = subprocess.run(
        list(map(str, command)), cwd=folder, stdout=subprocess.PIPE, text=True, timeout=_SECONDS, check=True
    )
    return done.stdout


_NO_PYTEST_CONFIG = ("-c", "/dev/null", "--rootdir", ".")
"""Options for sources without a pytest configuration, where pytest would otherwise use this project's."""
ETCD3GW = Suite("etcd3gw", "etcd3gw", "2.8.0", 1, (*_NO_PYTEST_CONFIG, "etcd3gw"), needs=("pytest", "oslotest"))
ETCD3 = Suite(
    *("python-etcd3", "etcd3", "0.12.0", 3, (*_NO_PYTEST_CONFIG, "tests")),
    # Its generated code and its tests date from 2020.
    needs=("protobuf<3.21", "hypothesis<5.41", "pytest<7", "mock", "setuptools<81", "tenacity<7"),
    environment={"PYTHON_ETCD_HTTP_URL": "http://localhost:2379", "TEST_ETCD_VERSION": "v3.5.0"},
)
AETCD = Suite(
    *("aetcd", "aetcd", "1.0.0", 3, ("--with-cluster", "--no-cov", "tests")),
    needs=("pytest", "pytest-asyncio", "pytest-cov", "pytest-mock"),
    environment={"TEST_ETCD_HTTP_URL": "http://localhost:2379"},
)
ETCD_CLIENT = Crate(
    *("etcd-client", "etcd-client", "0.21.1", 1, ("client", "namespace")),
    flags=("--auth-token-ttl", "2"),
    first="etcdctl user add --new-user-password=rootpwd root && etcdctl user grant-role root root",
)
SUITES = (ETCD3, AETCD, ETCD_CLIENT, ETCD3GW)
