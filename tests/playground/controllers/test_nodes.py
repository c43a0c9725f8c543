"""Taints that result from a node's state, and how long pods tolerate them."""

from __future__ import annotations

import datetime
from typing import Any

import pytest
from raftkv_playground.controllers.nodes import taints_of, tolerated_seconds
from raftkv_playground.objects import Object, format_time

UNREACHABLE = "node.kubernetes.io/unreachable"


def a_node(ready: str, **spec: Any) -> Object:
    return {"metadata": {"name": "n"}, "spec": spec, "status": {"conditions": [{"type": "Ready", "status": ready}]}}


def taint_effects(node: Object) -> list[tuple[str, str]]:
    return [(taint["key"].removeprefix("node.kubernetes.io/"), taint["effect"]) for taint in taints_of(node)]


def test_unready_unreachable_and_cordoned_nodes_are_tainted_and_custom_taints_are_kept() -> None:
    own = {"key": "mine", "effect": "NoSchedule"}
    assert taint_effects(a_node("True", taints=[own])) == [("mine", "NoSchedule")]
    assert taint_effects(a_node("True", unschedulable=True)) == [("unschedulable", "NoSchedule")]
    assert taint_effects(a_node("False")) == [("not-ready", "NoSchedule"), ("not-ready", "NoExecute")]
    silent = a_node("Unknown", taints=[own])
    assert taint_effects(silent) == [
        ("mine", "NoSchedule"),
        ("unreachable", "NoSchedule"),
        ("unreachable", "NoExecute"),
    ]
    known = taints_of(silent)
    known[2]["timeAdded"] = "2026-01-01T00:00:00Z"
    assert taints_of(a_node("Unknown", taints=known)) == known, "timeAdded is preserved"
    assert taints_of(a_node("True", taints=known)) == [own]


@pytest.mark.parametrize(
    ("tolerations", "low", "high"),
    [
        ([], 0.0, 0.0),
        ([{"key": UNREACHABLE, "operator": "Exists"}], None, None),
        ([{"operator": "Exists", "tolerationSeconds": 300}], 150.0, 240.0),
        ([{"operator": "Exists"}, {"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": 30}], 0.0, 0.0),
    ],
    ids=["not at all", "for ever", "five minutes", "the shortest counts"],
)
def test_tolerations_determine_the_time_until_eviction(
    tolerations: list[Object], low: float | None, high: float | None
) -> None:
    added = format_time(datetime.datetime.now(datetime.UTC) - datetime.timedelta(seconds=60))
    taint = {"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": added}
    node = a_node("Unknown", taints=[{"key": "x", "effect": "NoSchedule"}, taint])
    left = tolerated_seconds({"spec": {"tolerations": tolerations}}, node)
    assert left is None if low is None or high is None else left is not None and low <= left <= high
