"""The table of reasons has exactly the names that the operator's source reports."""

from __future__ import annotations

import ast
from pathlib import Path
from typing import get_args

import pytest
from raftkv_operator import loop
from raftkv_operator.api import reasons
from raftkv_operator.decide.actions.identity import Step, WriteIdentity
from raftkv_operator.decide.decisions import Action

SOURCES = [path for path in Path(loop.__file__).parent.rglob("*.py") if path.name != "reasons.py"]


def _nodes() -> list[ast.AST]:
    return [node for path in SOURCES for node in ast.walk(ast.parse(path.read_text()))]


def _action_kinds(base: type[Action]) -> set[str]:
    found = {kind for child in base.__subclasses__() for kind in _action_kinds(child)}
    concrete = base.describe is not Action.describe and base.__module__.startswith("raftkv_operator")
    return found | {base.__name__} if concrete else found


def test_the_mapping_from_operator_actions_to_status_reasons_covers_exactly_the_defined_actions() -> None:
    assert _action_kinds(Action) - {WriteIdentity.__name__} | {*get_args(Step)} == reasons.ACTIONS.keys()
    assert {*filter(None, reasons.ACTIONS.values())} <= reasons.all_names()


@pytest.mark.slow
def test_every_status_or_event_reason_in_the_source_is_declared_and_every_declared_reason_is_used() -> None:
    allowed = {
        "Stall": (0, reasons.STALLS),
        "Wait": (0, reasons.reasons_of("Reconciling")),
        "Remedy": (0, reasons.REMEDIES),
        "Finding": (0, reasons.all_names()),
        "Event": (0, reasons.all_names()),
        "Condition": (2, {"", *reasons.all_names()}),
    }
    nodes = _nodes()
    for node in nodes:
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id in allowed:
            position, names = allowed[node.func.id]
            if len(node.args) > position and isinstance(reason := node.args[position], ast.Constant):
                assert reason.value in names, f"add {reason.value} to api/reasons.py"
    literals = {node.value for node in nodes if isinstance(node, ast.Constant)}
    derived = {*reasons.ACTIONS, *reasons.ACTIONS.values(), *reasons.reasons_of("QuorumSafe")}
    assert not reasons.all_names() - literals - derived
