"""The messages that the troubleshooting pages quote occur in the source, so that searching for a message finds it."""

from __future__ import annotations

import ast
import re
from functools import cache

import pytest

from tests.support.manual import ROOT

_PAGES = ("docs/troubleshoot.md", "docs/reference/exit-codes.md")
_FOREIGN = {
    # etcdctl
    "context deadline exceeded",
    # Kubernetes and OpenShift
    "0/3 nodes are available: ...",
    "Cannot evict pod as it would violate the pod's disruption budget",
    "ErrImagePull",
    "ImagePullBackOff",
    "OOMKilled",
    "Terminating",
    "exceeded quota",
    "hostPath type check failed",
    "kubectl delete rkv",
    "path ... does not exist",
    "quantities must match the regular expression",
    'Invalid value: "null"',
    "unable to validate against any security context constraint",
    "violates PodSecurity ... hostPath",
}
"""Quotes that other software prints."""
_VARIABLE = re.compile(
    r"\.\.\.|\b(?:X|N|[A-Z]{2,}(?:-[A-Z]+)*)\b|\S*[\d/]\S*|\bdemo\S*|^etcdserver: |[:;] "
    r"|Permission denied|Read-only file system|Too many open files|Cannot allocate memory|(?<=\.\.\. )in use"
)
"""The parts of a quote that are filled in at run time: placeholders, values, prefixes, separators and errno texts."""
_CONSTANTS = re.compile(r"(?:ALARM )?([A-Z_]+)")


@cache
def _source_strings() -> str:
    """Returns the strings of the member and the operator except docstrings, the engine's source and the CRDs."""
    strings = []
    for path in [*(ROOT / "node" / "raftkv_node").rglob("*.py"), *(ROOT / "operator").rglob("*.py")]:
        nodes = list(ast.walk(ast.parse(path.read_text())))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        constants = (node.value for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)
        strings += [value for value in constants if isinstance(value, str)]
    strings += [re.sub(r"(?m)^\s*//.*", "", path.read_text()) for path in (ROOT / "node/native/src").rglob("*.rs")]
    strings += [" ".join(path.read_text().split()) for path in (ROOT / "deploy").glob("crd*.yaml")]
    return "\n".join(strings)


def _missing_parts(quote: str) -> list[str]:
    constant = _CONSTANTS.fullmatch(quote)
    parts = [constant[1]] if constant else [part.strip(" :;,.()\"'") for part in _VARIABLE.split(quote)]
    return [part for part in parts if part not in _source_strings()]


def _quotes() -> list[str]:
    """Returns the code spans in headings, in the first column of tables, and in sentences that quote a message."""
    pages = "\n".join((ROOT / page).read_text() for page in _PAGES)
    text = re.sub(r"^ *```.*?^ *```", "", pages, flags=re.MULTILINE | re.DOTALL)
    places = re.findall(
        r"^#+ .*|^\| `[^-][^|]*|(?:message contains|warning|handshake as) `.*?`(?: or `.*?`)?", text, re.M
    )
    return sorted({quote for place in places for quote in re.findall(r"`([^`]+)`", place)})


@pytest.mark.slow
def test_every_quoted_message_occurs_in_the_source() -> None:
    quotes = _quotes()
    assert {"IdentityConflict", "is on host X", "is on a network file system"} <= set(quotes)
    missing = {quote: parts for quote in quotes if quote not in _FOREIGN and (parts := _missing_parts(quote))}
    assert missing == {}, f"quote the current text in {_PAGES}, with ... or CAPITALS for its variable parts"


def test_every_message_exempt_from_the_source_code_check_is_still_quoted_in_the_docs() -> None:
    assert _FOREIGN.issubset(_quotes())


@pytest.mark.parametrize(
    "quote", ["IdentityClash", "ALARM NOROOM", "cannot listen at ...: ...", "etcdserver: no chief"]
)
def test_a_reworded_message_is_detected(quote: str) -> None:
    assert _missing_parts(quote)
