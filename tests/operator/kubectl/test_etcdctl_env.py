"""``kubectl raftkv etcdctl-env``: a shell gets exactly the credentials that the cluster requires."""

import base64
import subprocess
from pathlib import Path

import pytest
from raftkv_operator.api.options import RELEASE
from raftkv_operator.kubectl import main

from tests.support.operator.kubectl_server import server

__all__ = ["server"]  # fixtures

PASSWORD = "a b:'$(false)\"\\;#"
TLS = {"ca.crt": "ca", "tls.crt": "certificate", "tls.key": "key"}
STALE = {f"ETCDCTL_{name}": "stale" for name in ("CACERT", "CERT", "KEY", "USER", "PASSWORD")}
CA, IDENTITY = {"CACERT": "ca"}, {"CERT": "certificate", "KEY": "key"}
NO_AUTH = {"auth": {"enabled": False}}


def secret(texts):
    return {"data": {key: base64.b64encode(text.encode()).decode() for key, text in texts.items()}}


@pytest.fixture(autouse=True)
def default_cluster(server):
    server.record["cluster"]["spec"]["version"] = RELEASE
    for member in server.record["cluster"]["status"]["members"]:
        member["tls"] = True


def evaluated(script):
    """Returns etcdctl's variables after a shell has run the script. A file's content replaces its path."""
    command = ["/bin/sh", "-ec", 'eval "$0"; /usr/bin/env', script]
    lines = subprocess.check_output(command, env=STALE, text=True).splitlines()
    found = dict(line.removeprefix("ETCDCTL_").split("=", 1) for line in lines if line.startswith("ETCDCTL_"))
    return {name: value if name == "USER" else Path(value).read_text() for name, value in found.items()}


@pytest.mark.parametrize(
    ("spec", "flags", "name", "expected"),
    [
        ({}, [], "demo-user-app", {**CA, "USER": f"app:{PASSWORD}"}),
        ({}, ["--user=root"], "demo-user-root", {**CA, "USER": f"root:{PASSWORD}"}),
        ({}, ["--no-login"], "demo-tls-client", CA),
        (NO_AUTH, [], "demo-tls-client", CA),
        ({**NO_AUTH, "tls": {"clientCertAuth": True}}, [], "demo-tls-client", CA | IDENTITY),
    ],
)
def test_the_variables_come_from_one_secret_and_replace_earlier_ones(server, capsys, spec, flags, name, expected):
    server.record["cluster"]["spec"] |= spec
    server.secrets[name] = secret({**TLS, "password": PASSWORD})
    assert main.main(["etcdctl-env", "demo", *flags]) == 0
    assert evaluated(capsys.readouterr().out) == expected


def test_an_open_cluster_without_tls_needs_no_secret(server, capsys):
    server.record["cluster"]["spec"] |= {"version": "0.8.0", "auth": {"enabled": False}}
    for member in server.record["cluster"]["status"]["members"]:
        member["tls"] = False
    assert main.main(["etcdctl-env", "demo"]) == 0
    assert evaluated(capsys.readouterr().out) == {}


def test_only_the_owner_can_read_the_files_and_none_holds_the_password(server, tmp_path):
    server.record["cluster"]["spec"]["tls"] = {"clientCertAuth": True}
    server.secrets["demo-user-app"] = secret({**TLS, "password": PASSWORD})
    directory = tmp_path / "files"
    directory.mkdir()
    (directory / "tls.key").touch(0o644)
    assert main.main(["etcdctl-env", "demo", "--directory=files"]) == 0
    assert {path.name: path.read_text() for path in directory.iterdir()} == TLS
    assert {path.stat().st_mode & 0o777 for path in directory.iterdir()} == {0o600}


@pytest.mark.parametrize(
    ("spec", "remedy"),
    [
        ({}, "Wait until the cluster is ready"),
        ({"auth": {"users": [{"name": "shop"}]}}, "Set --user to one of root, shop, or specify --no-login"),
    ],
)
def test_a_missing_secret_is_reported_and_the_shell_gets_nothing(server, capsys, spec, remedy):
    server.record["cluster"]["spec"] |= spec
    server.secrets["demo-user-app"] = None
    assert main.main(["etcdctl-env", "demo"]) == main.EXIT_FAILED
    output, error = capsys.readouterr()
    assert not output and f"Secret demo-user-app not found in namespace shop. {remedy}" in error


def test_a_directory_that_cannot_be_created_is_reported(server, capsys):
    server.secrets["demo-user-app"] = secret(TLS)
    assert main.main(["etcdctl-env", "demo", "--directory=config/files"]) == main.EXIT_FAILED
    assert "Specify another --directory" in capsys.readouterr().err
