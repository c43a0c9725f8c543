"""Runs the servers and the plugin's commands through ordinary mistakes. `test_mistakes.py` has the other commands."""

from __future__ import annotations

import json
import socket

import pytest
from raftkv_operator.kubectl.main import COMMANDS

from tests.support.commands import Command
from tests.support.server.processes import free_ports
from tools import binaries

pytestmark = pytest.mark.slow
SECRET = "s3cr3t"
REQUIRED = {
    "move-leader": "demo demo-0",
    "leave-hosts": "demo host",
    "replace": "demo demo-0",
    "salvage-manifest": "demo demo-0",
}
"""The arguments of the plugin's commands that require more than a cluster's name."""
PLUGIN = [f"{name} {REQUIRED.get(name, 'demo')}" for name in COMMANDS]
NODE = (
    "node --data-dir={root}/data --listen-client-urls=http://{client} --advertise-client-urls=http://{client} "
    "--listen-peer-urls=http://{peer} --initial-advertise-peer-urls=http://{peer}"
)
PLAYGROUND = "playground up --no-operator --no-kubelet"
KUBECONFIG_MISTAKES = [(f"--kubeconfig={{root}}/{name}", name) for name in ("absent", "broken", "binary", "text")]
MISTAKES = [
    *((command, "", "{refusing}") for command in PLUGIN),
    *((command, *mistake) for command in ("operator", PLUGIN[0]) for mistake in KUBECONFIG_MISTAKES),
    (PLUGIN[0], "--context=absent", "absent"),
    ("operator", "--listen=127.0.0.1:{busy}", "in use"),
    ("operator", "--listen=127.0.0.1:99999", "99999"),
    ("operator", "--check=a=b --namespace=a", "{refusing}"),
    *((NODE, f"--config-file={{root}}/{name}", name) for name in ("absent", "broken", "binary", "text")),
    (NODE, "--data-dir={root}/text", "text"),
    (NODE, "--listen-client-urls=http://127.0.0.1:{busy}", "in use"),
    (NODE, "--listen-client-urls=http://127.0.0.1:99999", "99999"),
    (NODE, "--listen-client-urls=https://{client} --cert-file={root}/text --key-file={root}/text", "text"),
    (PLAYGROUND, "--port={busy}", "in use"),
    (PLAYGROUND, "--kubeconfig={root}/kubeconfig", "would replace"),
    (PLAYGROUND, "--state-dir={root}", "would replace"),
    *((PLAYGROUND, f"--{flag}=99999", f"--{flag}") for flag in ("port", "page")),
    *((PLAYGROUND, f"--{flag}={{root}}/text/below", "text") for flag in ("state-dir", "kubeconfig", "ready-file")),
    *((PLAYGROUND, f"--apply={{root}}/{name}", name) for name in ("absent", "broken", "binary", "text")),
]
"""Each command, the mistaken flags, and a part of the expected message."""


def kubeconfig(port):
    return {
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": f"https://127.0.0.1:{port}"}}],
        "users": [{"name": "test", "user": {"token": SECRET}}],
    }


@pytest.mark.parametrize(("words", "mistake", "message"), MISTAKES, ids=lambda text: text.partition(" ")[0])
def test_invalid_arguments_are_reported_without_printing_secrets_or_tracebacks_or_leaving_files(
    words, mistake, message, tmp_path
):
    if words == PLAYGROUND:
        binaries.control_plane()
    with socket.create_server(("127.0.0.1", 0)) as busy, socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        values = {"root": tmp_path, "busy": busy.getsockname()[1], "refusing": refusing.getsockname()[1]}
        values["client"], values["peer"] = (f"127.0.0.1:{port}" for port in free_ports(2))
        files = {
            "kubeconfig": json.dumps(kubeconfig(values["refusing"])).encode(),
            "broken": f'token: "{SECRET}\n'.encode(),
            "binary": b"\xff\x00",
            "text": SECRET.encode(),
            "control-plane/mine": b"mine",
        }
        (tmp_path / "control-plane").mkdir()
        for name, data in files.items():
            (tmp_path / name).write_bytes(data)
        environment = {"KUBECONFIG": str(tmp_path / "kubeconfig")}
        command = Command(tmp_path, f"{words} {mistake}".format(**values).split(), "", environment)
        assert command.finish("Press Ctrl-C") in (1, 2, 64, 70)
    assert "Traceback" not in command.output and SECRET not in command.output
    assert message.format(**values) in command.output
    assert not [*command.work.iterdir(), *command.tmp.iterdir()]
    assert {name: (tmp_path / name).read_bytes() for name in files} == files
