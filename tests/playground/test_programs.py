"""The playground takes Kubernetes from PATH or from its cache, and explains a failed download."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from raftkv_playground import conda, programs

from tools import ROOT

UP = [sys.executable, "-m", "raftkv_playground.cli", "up"]


@pytest.fixture(autouse=True)
def _empty_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")


@pytest.fixture
def empty_mirror(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as server:
        monkeypatch.setenv("CONDA_FORGE_URL", f"http://127.0.0.1:{server.server_port}/mirror")
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        yield
        server.shutdown()


@pytest.mark.parametrize(
    ("version", "scheduler", "uses_path"),
    [
        ("1.30", "echo Kubernetes v1.30.0", True),
        ("1.38", "echo Kubernetes v1.38.0-rc.1", True),
        ("1.100", "echo Kubernetes v1.100.2", True),
        ("1.29", "echo Kubernetes v1.29.1", False),
        ("1.38", "echo Kubernetes v1.34.1", False),
        ("1.34", "exit 1", False),
        ("1.34", None, False),
    ],
)
def test_binaries_on_path_are_used_only_if_all_have_the_same_supported_version(
    version: str, scheduler: str | None, uses_path: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    scripts = dict.fromkeys(programs.NAMES, f"echo Kubernetes v{version}.1") | {"kube-scheduler": scheduler}
    for name, script in scripts.items():
        if script:
            (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
            (tmp_path / name).chmod(0o755)
    cached = tmp_path / "cache/raftkv" / programs.PACKAGE
    cached.mkdir(parents=True)
    (cached / "installed").touch()
    assert {path.parent for path in programs.find()} == {tmp_path if uses_path else cached / "bin"}
    assert not capsys.readouterr().err, "nothing is downloaded"


@pytest.mark.slow
@pytest.mark.usefixtures("empty_mirror")
def test_a_failed_download_prints_one_message_with_the_cause_and_both_remedies() -> None:
    done = subprocess.run(UP, capture_output=True, text=True, timeout=120, check=False)
    progress, failure = done.stderr.splitlines()
    assert done.returncode == 1 and not done.stdout and progress.startswith("Downloading Kubernetes")
    assert failure.startswith("cannot start: cannot install kubernetes-server") and "/mirror" in failure
    assert "Set CONDA_FORGE_URL" in failure and failure.endswith("of Kubernetes 1.30 or later on PATH.")


@pytest.mark.slow
def test_an_unreachable_mirror_is_named_without_its_password(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        mirror = f"127.0.0.1:{refusing.getsockname()[1]}/artifactory/api/conda/remote-repositories/conda-forge"
        monkeypatch.setenv("CONDA_FORGE_URL", f"http://user:hunter2@{mirror}")
        with pytest.raises(conda.DownloadError, match=f"{mirror}.*Connection refused") as failure:
            programs.find()
    assert "hunter2" not in str(failure.value) and "Caused by" not in str(failure.value)


@pytest.mark.slow
@pytest.mark.usefixtures("empty_mirror")
@pytest.mark.parametrize(("ci", "outcome"), [("", "1 passed, 1 skipped"), ("true", "1 failed, 1 passed")])
def test_a_failed_download_skips_only_the_tests_that_need_it_and_fails_them_in_ci(
    ci: str, outcome: str, tmp_path: Path
) -> None:
    sample = tmp_path / "test_sample.py"
    sample.write_text("from tools import binaries\ndef test_a(): binaries.control_plane()\ndef test_b(): ...\n")
    command = [sys.executable, "-m", "pytest", "-rs", "-p", "tests.support.run_policy", sample]
    environment = os.environ | {"CI": ci, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert outcome in done.stdout and "Set CONDA_FORGE_URL" in done.stdout


def test_a_cache_that_cannot_be_written_is_named(tmp_path: Path) -> None:
    (tmp_path / "cache").write_text("")
    with pytest.raises(conda.DownloadError, match=f"into {tmp_path}/cache/raftkv: .*Not a directory"):
        programs.find()


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_stops_the_download(number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(60)
        monkeypatch.setenv("CONDA_FORGE_URL", f"http://127.0.0.1:{silent.getsockname()[1]}/mirror")
        with subprocess.Popen(UP, stderr=subprocess.PIPE, text=True) as up, silent.accept()[0] as request:
            up.send_signal(number)
            assert "Traceback" not in up.communicate(timeout=60)[1]
            request.settimeout(10)
            while request.recv(4096):
                pass  # The connection closes when the downloader's process has exited.
    assert not conda.is_installed(programs.PACKAGE, programs.cache())


def test_the_manual_and_the_charts_name_the_oldest_supported_version() -> None:
    assert f"kube-scheduler | {programs.OLDEST_VERSION} or later" in (ROOT / "docs/build.md").read_text()
    for chart in ("raftkv-cluster", "raftkv-operator"):
        assert f'kubeVersion: ">={programs.OLDEST_VERSION}.0-0"' in (ROOT / "charts" / chart / "Chart.yaml").read_text()
