"""The operator reports a dispute, and passes on a person's choice."""

from __future__ import annotations

import re

import pytest
from raftkv_operator.api.constants import ANNOTATION_RESOLVE_DISPUTE
from raftkv_operator.decide.dispute import resolve
from raftkv_operator.observe.admin_types import Dispute

from tests.support.operator.log_buffers import numbers, run
from tests.support.operator.member_faults import claim_uid
from tests.support.operator.states import cases, outline, view_of
from tests.support.operator.world import World, settled


def choose(world: World, value: str) -> None:
    world.cluster["metadata"].setdefault("annotations", {})[ANNOTATION_RESOLVE_DISPUTE] = value
    run(world, 12)


@pytest.mark.slow
@pytest.mark.parametrize("has_quorum", [True, False])
def test_d31_data_divergence_is_resolved_only_by_an_annotation_with_the_reported_id_and_a_member_name(
    has_quorum: bool,
) -> None:
    world = settled(3)
    disks = world.running()
    disks[3].diverged = True
    run(world, 12)
    (advised,) = re.findall(rf"{ANNOTATION_RESOLVE_DISPUTE}=(\S+)", world.condition("DataConsistent")["message"])
    for mistake in (advised, "demo-1", "0badc0de/demo-1"):
        choose(world, mistake)
        assert disks[3].diverged and f"{mistake!r} has no effect" in world.condition("DataConsistent")["message"]

    if not has_quorum:
        world.refusals |= {claim_uid(world, number): (70, "raftkv: no") for number in (2, 3)}
        run(world, 12)
        assert world.status["quorum"] == "Lost"
    choose(world, advised.replace("MEMBER", "demo-1"))
    assert [event["reason"] for event in world.events].count("DisputeDecided") == 1
    world.refusals.clear()
    run(world, 3)
    assert not disks[3].diverged and numbers(world) == [1, 2, 3]

    disks[2].diverged = True
    run(world, 12)
    assert disks[2].diverged, "the annotation does not decide a later dispute"


@cases(
    {
        "chosen": ({}, "ResolveDispute 1"),
        "other dispute": ({"resource.dispute_choice": "earlier/demo-1"}, ""),
        "not compared": ({"resource.dispute_choice": "current/demo-3"}, ""),
        "already sent": ({"nodes.1.integrity.dispute.kept": frozenset({"demo-1"})}, ""),
        "no dispute": ({"nodes.1.integrity.dispute": None}, ""),
        "no response": ({"nodes.1": None}, ""),
    }
)
def test_a_choice_is_sent_only_to_the_named_member_in_the_named_dispute(changes, expected):
    chosen = {
        "nodes.*.integrity.dispute": Dispute("current", frozenset({"demo-1", "demo-2"})),
        "resource.dispute_choice": "current/demo-1",
    }
    assert outline(resolve(view_of(chosen | changes))) == expected
