"""Other people's clients and their tests: named here, fetched by name from their registries into ``.cache/clients``."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

CACHE = Path(__file__).parents[2] / ".cache" / "clients"
_SECONDS = 1800
_DONE = ".ready"


@dataclass(frozen=True)
class Suite:
    """The tests of one client, and the server that they want."""

    name: str
    package: str
    version: str
    members: int
    """A suite for three members knows them by the names that its own tool gives them (``pifpaf0`` and so on)."""
    tests: tuple[str, ...]
    """Arguments of pytest, or of the tests' own program."""
    needs: tuple[str, ...] = ()
    """What its environment has besides the client."""
    environment: dict[str, str] = field(default_factory=dict)
    flags: tuple[str, ...] = ()
    """Of its server."""
    first: str = ""
    """What the suite's own instructions do on the server before its tests."""

    @property
    def folder(self) -> Path:
        return CACHE / f"{self.package}-{self.version}"

    def prepare(self) -> None:
        """Fetches the sources and builds what runs them; what is there is used again."""
        if not (self.folder / _DONE).exists():
            shutil.rmtree(self.folder, ignore_errors=True)
            self._fetch()
            (self.folder / _DONE).touch()

    def _fetch(self) -> None:
        """The source distribution from PyPI, whose tests run on the package as it is installed from there."""
        wanted = f"{self.package}=={self.version}"
        pip = (sys.executable, "-m", "pip", "--disable-pip-version-check")
        _run(*pip, "download", "--quiet", "--no-deps", "--no-binary", ":all:", "--dest", CACHE, wanted)
        _run("tar", "--extract", "--file", self.folder.with_name(f"{self.folder.name}.tar.gz"), "--directory", CACHE)
        make_environment(self.name, wanted, *self.needs)

    def command(self, results: Path) -> list[str]:
        """Runs the tests; how each ended is in the file."""
        return [
            str(python_of(self.name)),
            "-m",
            "pytest",
            "-p",
            "no:cacheprovider",
            f"--junitxml={results}",
            *self.tests,
        ]


class Crate(Suite):
    """A client of Rust's, whose published crate has its tests."""

    def _fetch(self) -> None:
        """cargo unpacks the crate's sources into its registry; the copy is built where they may be written."""
        asking = CACHE / "asking"
        asking.mkdir(exist_ok=True)
        (asking / "Cargo.toml").write_text(
            f'[package]\nname = "asking"\nversion = "0.0.0"\nedition = "2021"\n[lib]\npath = "lib.rs"\n'
            f'[dependencies]\n{self.package} = "={self.version}"\n[workspace]\n'
        )
        (asking / "lib.rs").touch()
        told = json.loads(_run("cargo", "metadata", "--quiet", "--format-version", "1", folder=asking))
        manifest = next(one["manifest_path"] for one in told["packages"] if one["name"] == self.package)
        shutil.copytree(Path(manifest).parent, self.folder)
        _run(*self._cargo(), "--no-run", folder=self.folder)

    def _cargo(self) -> tuple[str, ...]:
        """It wants a compiler of protocols, which comes with ours for Python."""
        protoc = CACHE / "protoc"
        protoc.write_text(f'#!/bin/sh\nexec {sys.executable} -m grpc_tools.protoc "$@"\n')
        protoc.chmod(0o755)
        tests = [word for test in self.tests for word in ("--test", test)]
        places = (f"PROTOC={protoc}", f"CARGO_TARGET_DIR={CACHE / 'target'}")
        return ("env", *places, "cargo", "test", "--quiet", "--locked", *tests)

    def command(self, results: Path) -> list[str]:
        run = " ".join(self._cargo()).replace("--quiet", "--offline --no-fail-fast")
        return ["sh", "-c", f"{run} -- --test-threads=1 2>&1 | tee {results}"]


def python_of(name: str) -> Path:
    """The interpreter of an environment of its own."""
    return CACHE / "environments" / name / "bin" / "python"


def make_environment(name: str, *packages: str) -> None:
    """With these packages; what is there is used again."""
    python = python_of(name)
    done = python.parents[1] / _DONE
    if not done.exists():
        _run(sys.executable, "-m", "venv", "--clear", python.parents[1])
        _run(python, "-m", "pip", "--disable-pip-version-check", "install", "--quiet", *packages)
        done.touch()


def _run(*command: str | Path, folder: Path = CACHE) -> str:
    """Its output; what it complains of ends up on the terminal."""
    CACHE.mkdir(parents=True, exist_ok=True)
    done = subprocess.run(
        list(map(str, command)), cwd=folder, stdout=subprocess.PIPE, text=True, timeout=_SECONDS, check=True
    )
    return done.stdout


_ALONE = ("-c", "/dev/null", "--rootdir", ".")
"""For sources without settings of pytest's, which would find those of this project."""
SUITES = (
    Suite(
        *("python-etcd3", "etcd3", "0.12.0", 3, (*_ALONE, "tests")),
        # Its generated code and its tests are of 2020.
        needs=("protobuf<3.21", "hypothesis<5.41", "pytest<7", "mock", "setuptools<81", "tenacity<7"),
        environment={"PYTHON_ETCD_HTTP_URL": "http://localhost:2379", "TEST_ETCD_VERSION": "v3.5.0"},
    ),
    Suite(
        *("aetcd", "aetcd", "1.0.0", 3, ("--with-cluster", "--no-cov", "tests")),
        needs=("pytest", "pytest-asyncio", "pytest-cov", "pytest-mock"),
        environment={"TEST_ETCD_HTTP_URL": "http://localhost:2379"},
    ),
    Crate(
        *("etcd-client", "etcd-client", "0.21.0", 1, ("client", "namespace")),
        flags=("--auth-token-ttl", "2"),
        first="etcdctl user add --new-user-password=rootpwd root && etcdctl user grant-role root root",
    ),
    Suite("etcd3gw", "etcd3gw", "2.7.0", 1, (*_ALONE, "etcd3gw"), needs=("pytest", "oslotest")),
)
