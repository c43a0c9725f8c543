"""A machine that cannot build RaftKV is reported before anything is installed (`tools/prerequisites.sh`)."""

import os
import re
import subprocess
import sys
import threading
import tomllib
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from packaging.specifiers import SpecifierSet

from tests.chart import helm
from tools import ROOT, binaries, conda, golang


@pytest.fixture
def replace_binary(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)

    def replace(name, script):
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)

    return replace


def check(*arguments):
    done = subprocess.run([ROOT / "tools/prerequisites.sh", *arguments], capture_output=True, text=True, check=False)
    return done.returncode, done.stderr


@pytest.mark.slow
def test_the_check_passes_silently_if_all_prerequisites_are_installed():
    assert check(sys.executable) == (0, "")


@pytest.mark.slow
@pytest.mark.parametrize("minor", [10, 11, 15, 16])
def test_make_accepts_the_versions_of_python_that_the_package_declares(replace_binary, minor):
    declared = SpecifierSet(tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["requires-python"])
    pretend = f"import sys, sysconfig; sysconfig.get_paths(); sys.version_info = (3, {minor})"
    replace_binary("other-python", f'exec "{sys.executable}" -c "{pretend}\n$2"')
    code, message = check("other-python")
    assert (code == 0) is (f"3.{minor}" in declared)
    assert ("too new" in message and "PYTHON=" in message) is (minor == 16)


@pytest.mark.slow
def test_the_package_build_reports_a_python_that_is_too_new():
    script = "import runpy, setuptools.command.build_py, sys; sys.version_info = (3, 99); runpy.run_path('setup.py')"
    done = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 1 and done.stderr.splitlines()[-1].startswith("This is Python 3.99, but")


def test_macos_is_refused(replace_binary):
    replace_binary("uname", "echo Darwin")
    code, message = check(sys.executable)
    assert code == 1 and "requires Linux, and this is Darwin" in message


@pytest.mark.parametrize(
    ("os_release", "remedy"),
    [
        ("ID=debian", "libssl-dev pkg-config python3-dev"),
        ('ID=ubuntu\nVERSION_ID="22.04"\nID_LIKE=debian', "python3.11-venv"),
        ("ID=fedora", "pkgconf-pkg-config python3-devel"),
        ('ID=rocky\nID_LIKE="rhel centos fedora"', "python3.12-devel"),
        ("ID=opensuse-tumbleweed", "sudo zypper install"),
        ("ID=manjaro\nID_LIKE=arch", "sudo pacman -S"),
        ("ID=other", "with your package manager"),
    ],
)
def test_all_missing_packages_are_listed_with_the_install_command_for_the_linux_distribution(
    tmp_path, replace_binary, os_release, remedy
):
    replace_binary("pkg-config", "exit 1")
    (tmp_path / "os-release").write_text(os_release)
    code, message = check("no-such-python", tmp_path / "os-release")
    assert code == 1 and remedy in message
    assert "Python 3.11" in message and "OpenSSL 3" in message and "C compiler" not in message


@pytest.mark.parametrize(
    ("script", "pinned", "is_used"),
    [
        ("echo cargo 1.99.1", "", False),
        (f"echo cargo {binaries.RUST_VERSION}.1", "", True),
        (f"echo cargo {binaries.RUST_VERSION}.1", "1", True),
        ("echo cargo 1.999.0", "", True),
        ("echo cargo 1.999.0", "1", False),
        ("exit 1", "", False),
    ],
)
@pytest.mark.parametrize("name", ["cargo", "rustc"])
def test_only_a_usable_version_of_rust_is_used(replace_binary, monkeypatch, name, script, pinned, is_used):
    monkeypatch.setenv("PINNED_RUST", pinned)
    for binary in ("cargo", "rustc"):
        replace_binary(binary, script if binary == name else f"echo {binaries.RUST_VERSION}.0")
    assert binaries.has_usable_rust() is is_used


def test_an_earlier_download_does_not_hide_a_usable_rust(replace_binary, tmp_path, monkeypatch):
    links = tmp_path / "bin"
    links.mkdir()
    replace_binary("downloaded", "echo 1.95.0")
    for name in ("cargo", "rustc"):
        replace_binary(name, f"echo {binaries.RUST_VERSION}.0")
        (links / name).symlink_to(tmp_path / "downloaded")
    monkeypatch.setenv("PATH", str(links), prepend=os.pathsep)
    monkeypatch.setattr(binaries, "BINARIES", links)
    monkeypatch.setattr(binaries, "installed", pytest.fail)
    binaries.link_rust()
    assert list(links.iterdir()) == []


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("Dockerfile", "RUST_IMAGE=rust:1.{}-"),
        ("setup.py", "CARGO_AT_LEAST = (1, {})"),
        ("tests/faults/fuzz/engine/Cargo.toml", 'rust-version = "1.{}"'),
        ("tests/interop/applications/etcd_client/Cargo.toml", 'rust-version = "1.{}"'),
        ("tests/interop/conformance/tonic/Cargo.toml", 'rust-version = "1.{}"'),
        ("tests/support/slowfs/Cargo.toml", 'rust-version = "1.{}"'),
        ("docs/build.md", "| cargo and rustc | 1.{} or later"),
        ("docs/build.md", "`rust:1.{}-"),
        ("docs/install.md", "Rust 1.{} or later"),
    ],
)
def test_the_build_files_and_the_manual_state_the_required_version_of_rust(file, text):
    assert text.format(binaries.RUST_VERSION.removeprefix("1.")) in (ROOT / file).read_text()


@pytest.mark.parametrize(
    ("client", "script", "is_used"),
    [
        (binaries.KUBECTL, "echo 'Client Version: v1.29.4\nKustomize Version: v5.0.4'", True),
        (binaries.KUBECTL, "echo 'Client Version: v1.34.1-eks-113cf36'", True),
        (binaries.KUBECTL, "echo 'Client Version: v1.35.0'", False),
        (binaries.KUBECTL, """echo 'version.Info{Major:"1", Minor:"20", GitVersion:"v1.20.2"}'""", False),
        (binaries.KUBECTL, "echo 'No version is set. Select 1.34.0'; exit 126", False),
        (binaries.ETCDCTL, "echo 'etcdctl version: 3.5.16\nAPI version: 3.5'", True),
        (binaries.ETCDCTL, "echo 'etcdctl version: 3.3.25\nAPI version: 3.3'", False),
        (binaries.HELM, "echo v4.2.0+g0646808", True),
        (binaries.HELM, "echo v3.19.0+g3d8990f", False),
        (binaries.HELM, "true", False),
    ],
    ids=lambda value: getattr(value, "name", None),
)
def test_only_a_checked_version_of_a_client_is_used(replace_binary, tmp_path, client, script, is_used):
    replace_binary(client.name, script)
    assert client.find() == (str(tmp_path / client.name) if is_used else None)


def test_pinned_clients_replace_old_ones_on_path_and_links_to_other_packages(replace_binary, tmp_path, monkeypatch):
    links = tmp_path / "bin"
    links.mkdir()
    replace_binary("kubectl", "echo v1.20.2")
    replace_binary("etcdctl", "echo 3.3.25")
    (links / "kubectl").symlink_to(tmp_path / "kubectl")
    monkeypatch.setenv("PATH", str(links), prepend=os.pathsep)
    monkeypatch.setattr(binaries, "BINARIES", links)
    monkeypatch.setattr(binaries, "installed", lambda package: tmp_path / package)
    binaries.link_clients()
    for client in (binaries.KUBECTL, binaries.ETCDCTL):
        assert (links / client.name).readlink() == tmp_path / client.package / client.name


def test_the_chart_tests_download_helm_4_if_path_has_helm_3(replace_binary, tmp_path, monkeypatch):
    replace_binary("helm", "echo v3.19.0+g3d8990f")
    monkeypatch.setattr(helm, "installed", lambda package: tmp_path / package)
    assert helm.program.__wrapped__() == str(tmp_path / binaries.HELM.package / "helm")


@pytest.mark.slow
def test_a_failed_optional_download_is_repeated_only_on_request_or_from_another_mirror(tmp_path, monkeypatch, capsys):
    requests = []

    class EmptyMirror(BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append(self.path)
            self.send_error(404)

        do_HEAD = do_GET

    def attempts(mirror, **options):
        monkeypatch.setenv("CONDA_FORGE_URL", f"http://127.0.0.1:{server.server_port}/{mirror}")
        binaries.link_clients(**options)
        output = capsys.readouterr()
        assert re.search("without kubectl .* and etcdctl .* make binaries", output.err)
        return output.out.count("Downloading")

    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    monkeypatch.setattr(binaries, "BINARIES", tmp_path / "bin")
    monkeypatch.setattr(binaries, "installed", partial(conda.installed, cache=tmp_path / "cache"))
    with ThreadingHTTPServer(("127.0.0.1", 0), EmptyMirror) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            assert [attempts("a"), attempts("a"), attempts("a", retry=True), attempts("b")] == [1, 0, 1, 1]
        finally:
            server.shutdown()
    assert {path.split("/")[1] for path in requests} == {"a", "b"}


def test_the_manual_lists_the_checked_versions_of_the_clients():
    table = (ROOT / "docs/build.md").read_text().replace(" | ", " ")
    for client in (binaries.KUBECTL, binaries.ETCDCTL, binaries.HELM):
        assert f"| {client.requirement}" in table


def test_the_downloaded_go_ignores_the_settings_of_the_machines_own_go(replace_binary, tmp_path, monkeypatch, capfd):
    replace_binary("go", 'echo "${GOROOT-unset} ${GOFLAGS-unset} $GOENV"')
    monkeypatch.setenv("GOROOT", "/usr/lib/go-1.12")
    monkeypatch.setenv("GOFLAGS", "-mod=vendor")
    monkeypatch.setattr(conda, "installed", lambda _: tmp_path)
    monkeypatch.setattr(golang, "gopath", lambda: tmp_path)
    golang.run_go(tmp_path, "build")
    assert capfd.readouterr().out == "unset unset off\n"
