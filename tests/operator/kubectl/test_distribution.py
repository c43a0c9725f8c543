"""The plugin as a distribution of its own, without the member and its compiled engine."""

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from raftkv_operator.kubectl import main

from tests.support.operator.kubectl_server import server

__all__ = ["server"]  # fixtures

ROOT = Path(__file__).parents[3]
FULL, PLUGIN = (tomllib.loads((path / "pyproject.toml").read_text())["project"] for path in (ROOT, ROOT / "operator"))
WITHOUT_OTHER_PACKAGES = """
import sys
sys.modules.update(dict.fromkeys(["raftkv_node", "kopf", "grpc", "google.protobuf", "cronsim", "cryptography"]))
from raftkv_operator.kubectl.main import main
sys.exit(main())
"""


def test_the_plugin_package_matches_the_main_package_in_version_dependencies_and_commands():
    assert PLUGIN["version"] == FULL["version"]
    assert set(PLUGIN["dependencies"]) <= set(FULL["dependencies"])
    assert PLUGIN["scripts"].items() <= FULL["scripts"].items()


@pytest.mark.slow
def test_the_report_command_runs_without_the_python_dependencies_of_the_member_or_the_operator(server, tmp_path):
    subprocess.run([sys.executable, "-c", WITHOUT_OTHER_PACKAGES, "report", "demo", "report.tgz"], check=True)
    assert (tmp_path / "report.tgz").stat().st_size


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        ([], 64, "leave-hosts"),
        (["help", "top"], 0, "--interval"),
        (["version"], 0, FULL["version"]),
        (["stats"], 64, "invalid choice"),
    ],
)
def test_help_version_and_unknown_commands_have_the_expected_output_and_exit_code(words, code, text, capsys):
    assert main.main(words) == code
    assert text in "".join(capsys.readouterr())
