"""Behaviour that all ``raftkv`` commands share: help, version, usage errors and signals."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Sequence
from importlib.metadata import EntryPoint
from pathlib import Path

import pytest
from raftkv_node import cli
from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.config.reference import flags_help

from tests.support.server.processes import RAFTKV


@pytest.mark.slow
@pytest.mark.parametrize("unbuffered", ["", "1"])
@pytest.mark.parametrize("words", [("node", "--help"), ("--help",), ("adr", "probe", "/"), ("operator", "--help")])
def test_closed_stdout_pipe_exits_silently_with_the_sigpipe_code(words: tuple[str, ...], unbuffered: str) -> None:
    """For example, `raftkv node --help

    head -1`.
    """
    reader, writer = os.pipe()
    os.close(reader)
    try:
        done = subprocess.run(
            [RAFTKV, *words],
            stdout=writer,
            stderr=subprocess.PIPE,
            text=True,
            timeout=60,
            check=False,
            env={**os.environ, "PYTHONUNBUFFERED": unbuffered},
        )
    finally:
        os.close(writer)
    assert (done.stderr, done.returncode) == ("", 128 + signal.SIGPIPE)


@pytest.mark.slow
@pytest.mark.parametrize("words", ["node --no-such-flag", "snapshot save", "bench", "no-such-command"])
def test_usage_error_keeps_its_exit_code_when_stderr_is_closed(words: str) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    try:
        done = subprocess.run([RAFTKV, *words.split()], stderr=writer, timeout=60, check=False)
    finally:
        os.close(writer)
    assert done.returncode == EXIT_USAGE


@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        ("nod", "raftkv: 'nod' is not a command; did you mean node?"),
        ("restore a.db", "raftkv: 'restore' is not a command; did you mean snapshot restore?"),
        ("xyz", "raftkv: 'xyz' is not a command; see raftkv --help"),
        ("--hepl", "raftkv: '--hepl' is not a flag; did you mean --help?"),
        ("node --hepl", "raftkv node: --hepl is not a flag of raftkv node; did you mean --help?"),
        ("snapshot sav", "raftkv snapshot: 'sav' is not a command of raftkv snapshot; did you mean save?"),
        ("snapshot save", "raftkv snapshot save: PLACE is missing; see raftkv snapshot save --help"),
        ("follow", "raftkv follow: --endpoints is missing; see raftkv follow --help"),
        ("follow --sorce a:1", "raftkv follow: --sorce is not a flag of raftkv follow; did you mean --source?"),
        ("bench ptu", "raftkv bench: 'ptu' is not a command of raftkv bench; did you mean put?"),
        ("bench put --totl=3", "raftkv bench put: --totl is not a flag of raftkv bench put; did you mean --total?"),
        ("bench put --total 0x", "raftkv bench put: --total: '0x' is not a whole number"),
    ],
)
def test_usage_error_is_one_line(words: str, sentence: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main(words.split()) == EXIT_USAGE
    assert capsys.readouterr() == ("", f"{sentence}\n")


def test_subcommand_from_another_package_reports_usage_errors_with_its_own_exit_code(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with pytest.raises(SystemExit) as end:
        cli.main(["playground", "up", "--nods", "3"])
    assert end.value.code == 2
    said = "raftkv playground up: --nods is not a flag of raftkv playground up; did you mean --nodes?\n"
    assert capsys.readouterr().err == said


def test_missing_subcommand_prints_the_available_subcommands(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main(["adr"]) == EXIT_USAGE
    assert "report the durability level" in capsys.readouterr().err


def test_subcommand_from_another_package_is_listed_in_the_help_and_receives_its_arguments(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(cli, "_installed", lambda: {"count": EntryPoint("count", "builtins:len", cli.GROUP)})
    assert cli.main(["--help"]) == 0
    text = capsys.readouterr().out
    assert "From other packages:\n  count\n" in text
    assert "playground" not in text, "the playground is not installed in this test"
    assert cli.main(["count", "--version"]) == 1


def test_help_has_a_summary_for_every_bundled_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main(["help"]) == 0
    assert "From other packages" not in capsys.readouterr().out


@pytest.mark.parametrize("words", ["--version", "node --version", "snapshot save --version", "operator --version"])
def test_every_command_prints_its_version(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main(words.split()) == 0
    assert capsys.readouterr().out.startswith("raftkv ")


def test_interrupted_command_exits_silently(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def interrupted(_: Sequence[str]) -> int:
        raise KeyboardInterrupt

    monkeypatch.setitem(cli.OWN_COMMANDS, "snapshot", interrupted)
    assert cli.main(["snapshot"]) == 128 + signal.SIGINT
    assert capsys.readouterr() == ("", "")


def test_kubectl_style_output_flag_selects_json(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    answers = []
    for words in (["--json"], ["-o", "json"], ["-ojson"]):
        assert cli.main(["adr", "probe", str(tmp_path), *words]) == 0
        answers.append(json.loads(capsys.readouterr().out))
    assert answers[0] == answers[1] == answers[2]


def test_help_for_the_server_flags_wraps_to_the_terminal_width(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "60")
    assert all(len(line) < 60 for line in flags_help().splitlines() if line.startswith(" " * 8))
