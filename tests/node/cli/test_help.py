"""Every help page has an example that parses, and needs no slow import."""

from __future__ import annotations

import shlex
import subprocess
import sys
from pkgutil import resolve_name

import pytest
from raftkv_node import cli
from raftkv_node.cli.completion import PARSERS
from raftkv_node.config.loading import parse_arguments
from raftkv_node.util.usage import subcommands

PAGES = ["", "node", "snapshot", *PARSERS] + [
    f"{name} {word}"
    for name, factory in PARSERS.items()
    for word, inner in subcommands(resolve_name(factory)()).items()
    if inner.add_help
]


@pytest.mark.parametrize("page", PAGES)
def test_a_help_page_has_an_example_that_parses(page, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    assert cli.main([*page.split(), "--help"]) == 0
    (example,) = capsys.readouterr().out.partition("\nExample: ")[2].splitlines()
    line = example.removeprefix("raftkv ")
    assert line.startswith(page)
    name = max((name for name in ("node", *PARSERS) if line.startswith(f"{name} ")), key=len)
    parse = parse_arguments if name == "node" else resolve_name(PARSERS[name])().parse_args
    parse(shlex.split(line.removeprefix(name)))


@pytest.mark.slow
def test_help_and_completion_import_no_command_code():
    code = f"""
import sys
from raftkv_node import cli
for page in {PAGES}:
    cli.main([*page.split(), "--help"])
cli.main(["completion", "bash"])
print(*{{"asyncio", "google.protobuf", "grpc", "lmdb", "raftkv_node._engine"}} & sys.modules.keys(), file=sys.stderr)
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True)
    assert not done.stderr.split()
