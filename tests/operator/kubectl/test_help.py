"""The plugin's help pages and shell completion."""

import os
import re
import shlex
import subprocess
import sys

import pytest
from raftkv_operator.kubectl import main

from tests.support.scripts import shebang
from tools import binaries


@pytest.mark.parametrize(
    ("command", "disruption"),
    [
        ("restart", "restart all members"),
        ("hibernate", "clients cannot connect"),
        ("replace", "replace members"),
        ("leave-hosts", "restart or replace members"),
        ("certificates", "rotate the ca"),
    ],
)
def test_the_summary_of_a_disruptive_command_names_the_disruption(command, disruption, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")
    assert main.main(["--help"]) == 0
    assert re.search(rf"^ +{command}\s{{2,}}.*{disruption}", capsys.readouterr().out.lower(), re.MULTILINE)


@pytest.mark.parametrize("command", main.COMMANDS)
def test_a_help_page_has_an_example_that_parses(command, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    assert main.main([command, "--help"]) == 0
    page = capsys.readouterr().out
    assert not any(markup in page for markup in ("`", "**", "]("))
    (example,) = page.partition(f"\nExample: kubectl raftkv {command} ")[2].splitlines()
    main.COMMANDS[command]().parse_args(shlex.split(example))


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("top --intervall=s3cr3t", "--intervall is not a flag; did you mean --interval?"),
        ("top demo --password s3cr3t", "--password is not a flag"),
        ("top demo -ps3cr3t", "unrecognized argument: -p"),
    ],
)
def test_an_unknown_flag_is_reported_without_its_value(words, message, capsys):
    assert main.main(words.split()) == 64
    error = capsys.readouterr().err
    assert message in error and "s3cr3t" not in error


@pytest.mark.slow
def test_help_imports_no_command_code():
    code = "import sys; from raftkv_operator.kubectl.main import main; main(['status', '--help'])\n"
    code += "sys.exit(str({'aiohttp', 'asyncio', 'kubernetes'} & sys.modules.keys() or ''))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=False)
    assert done.stderr.strip() == ""


@pytest.mark.parametrize(
    ("typed", "offered"),
    [
        (["to"], "top toolbox-manifest :4"),
        (["status", ""], ":4"),
        (["status", "-o", ""], "text json :4"),
        (["logs", "demo", "--t"], "--tail --timestamps :4"),
        (["status", "--kubeconfig", ""], ":0"),
        (["no-such-command", ""], ":4"),
        (["no-such-command", "-"], ":4"),
    ],
)
def test_kubectl_plugin_completion_offers_commands_flags_and_values(
    typed: list[str], offered: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("sys.argv", ["kubectl_complete-raftkv", *typed])
    assert main.complete() == 0
    assert capsys.readouterr().out.split() == offered.split()


@pytest.mark.slow
def test_real_kubectl_invokes_the_plugin_completion(tmp_path) -> None:
    if (kubectl := binaries.KUBECTL.find()) is None:
        pytest.skip(binaries.KUBECTL.skip_reason)
    for name, function in (("kubectl-raftkv", "main"), ("kubectl_complete-raftkv", "complete")):
        program = tmp_path / name
        program.write_text(f"{shebang()}\nfrom {main.__name__} import {function}\nexit({function}())\n")
        program.chmod(0o755)
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}", "KUBECONFIG": os.devnull}
    asked = [kubectl, "__complete", "raftkv", "status", "--output", ""]
    done = subprocess.run(asked, capture_output=True, text=True, timeout=60, check=False, env=environment)
    assert done.stdout.split() == ["text", "json", ":4"], done.stderr
