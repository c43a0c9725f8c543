"""The plugin's list of commands describes each command as its own help page does, in both distributions."""

import re

import pytest
from raftkv_node import cli
from raftkv_operator.kubectl import main


def _summaries(run, capsys):
    assert run(["--help"]) == 0
    rows = re.findall(r"^ {2,4}([a-z][a-z-]+)\s{2,}(\S.*)$", capsys.readouterr().out, re.MULTILINE)
    return {name: text[0].lower() + text[1:] for name, text in rows}


@pytest.fixture
def summaries(capsys, monkeypatch):
    """The summaries of the full distribution, and those that the plugin takes from its commands' descriptions."""
    monkeypatch.setenv("COLUMNS", "200")
    monkeypatch.setattr("sys.argv", ["/usr/bin/kubectl-raftkv"])
    return _summaries(cli.main, capsys), _summaries(main.main, capsys)


def test_each_summary_is_the_first_sentence_of_the_commands_description(summaries):
    full, plugin_only = summaries
    assert full.keys() == main.COMMANDS.keys()
    assert full == plugin_only


@pytest.mark.parametrize(
    ("command", "disruption"),
    [
        ("restart", "restart all members"),
        ("hibernate", "clients cannot connect"),
        ("replace", "replace members"),
        ("leave-hosts", "restart or replace members"),
        ("certificates", "rotate the CA"),
    ],
)
def test_the_summary_of_a_disruptive_command_names_the_disruption(summaries, command, disruption):
    assert all(disruption in found[command] for found in summaries)
