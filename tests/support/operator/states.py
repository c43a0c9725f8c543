"""Observed states for table-driven tests of single rules. Each case changes a few fields of a healthy cluster.

The simulated world reaches few states in which only one part of a condition is false. These tables name them directly.
A change maps a path in ``Observed``, or one that starts with ``spec``, to a value: ``{"claims.1.lost": True}``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from raftkv_operator.api.template import Template
from raftkv_operator.api.types import ClusterIdentity, ClusterSpec, MemberIdentity
from raftkv_operator.decide.actions.identity import WriteIdentity
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import MemberAction, Rest, Stall, Wait
from raftkv_operator.observe.admin_types import Configuration, MemberState, NodePhase, NodeView, Role, Settings
from raftkv_operator.observe.buffer_claims import BufferClaimView
from raftkv_operator.observe.object_views import ClaimView, PodView, RecordedConfiguration, StatefulSetView
from raftkv_operator.observe.state import Observed
from raftkv_operator.observe.subjects import CustomResource

Changes = dict[str, Any]

NOW = datetime(2026, 1, 1, tzinfo=UTC)
LONG_AGO = NOW - timedelta(days=1)
UID = "cluster-uid"
CLUSTER_ID = 0xC1
OTHER_ID = 0xFF

STOPPED: Changes = {"sets": {}, "pods": {}, "nodes": {}}
UNBOUND: Changes = {"cluster_identity.members.1": MemberIdentity(1)}
UNUSED_CLAIM: Changes = {"claims.1": ClaimView("data-demo-1", "claim-1", 1, issued_for=UID, disposable=True)}
BUFFER_CLAIM: Changes = {
    "buffer_claims": (BufferClaimView("buffer-demo-1-old", "buffer-1", 1, issued_for=UID, disposable=True),)
}
NO_LEADER: Changes = {"configuration": None}
UNRESPONSIVE: Changes = {"nodes.1": None, "pods.1.running": False, "configuration.members.1.recent_active": False}
IN_MEMORY: Changes = {"pods.1.log_buffer.medium": "Memory", "sets.1.buffers.current.medium": "Memory"}
BEFORE_BOOTSTRAP: Changes = NO_LEADER | {"cluster_identity.phase": "Latched", "nodes.*.phase": NodePhase.WAITING}


def cases(table: Mapping[str, tuple[Changes, object]]) -> pytest.MarkDecorator:
    """Parametrizes a test with ``changes`` and ``expected``. The keys name the cases."""
    return pytest.mark.parametrize(("changes", "expected"), list(table.values()), ids=list(table))


def changed(value: Any, changes: Changes) -> Any:
    """Returns a copy of nested dataclasses, dictionaries and tuples, with the changes applied in order.

    A number in a path selects a member, and ``*`` selects all. None removes an item from a dictionary or tuple.
    """
    for path, new in changes.items():
        value = _with(value, path.split("."), new)
    return value


def _with(value: Any, path: list[str], new: object) -> Any:
    if not path:
        return new
    name, *rest = path
    if isinstance(value, tuple):
        return tuple(_with({item.number: item for item in value}, path, new).values())
    if not isinstance(value, dict):
        return replace(value, **{name: _with(getattr(value, name), rest, new)})
    keys = list(value) if name == "*" else [int(name) if name.isdecimal() else name]
    items = value | {key: _with(value.get(key), rest, new) for key in keys}
    return {key: item for key, item in items.items() if item is not None}


def state(changes: Changes, members: int = 3) -> tuple[ClusterSpec, Observed]:
    """Returns a healthy cluster with ``changes``. Member N has the ID 10 + N, and the last member leads."""
    numbers = range(1, members + 1)
    ids = frozenset(10 + n for n in numbers)
    recorded = RecordedConfiguration(members + 1, 5, ids, ids)
    entries = tuple(MemberIdentity(n, 10 + n, f"disk-{n}") for n in numbers)
    voters = tuple(MemberState(10 + n, n, Role.VOTER, f"disk-{n}", recent_active=True, caught_up=True) for n in numbers)
    settings = Settings(members, 5, 1000, opened=True)
    observed = Observed(
        now=NOW,
        name="demo",
        namespace="default",
        uid=UID,
        resource=CustomResource(generation=1, version="1"),
        cluster_identity=ClusterIdentity(CLUSTER_ID, "Opened", members + 1, first_member=1, members=entries),
        claims={
            n: ClaimView(
                f"data-demo-{n}",
                f"claim-{n}",
                n,
                CLUSTER_ID,
                10 + n,
                f"disk-{n}",
                UID,
                configuration=recorded,
                disposable=True,
            )
            for n in numbers
        },
        sets={n: StatefulSetView(f"demo-{n}", f"set-{n}", n, UID, 1, CLUSTER_ID, Template()) for n in numbers},
        pods={
            n: PodView(f"demo-{n}-0", f"pod-{n}", n, f"n{n}", ip=f"192.0.2.{n}", ready=True, running=True)
            for n in numbers
        },
        nodes={n: NodeView(NodePhase.OPENED, n, f"disk-{n}", CLUSTER_ID, 10 + n) for n in numbers},
        configuration=Configuration(CLUSTER_ID, 5, False, max(ids), 1, voters, frozenset(), settings),
        fresh_ids=(101, 102, 103, 104),
    )
    spec = ClusterSpec(replicas=members, when_deleted="Delete", when_scaled="Delete")
    rooted = {path if path.startswith("spec.") else f"observed.{path}": new for path, new in changes.items()}
    result = changed({"spec": spec, "observed": observed}, rooted)
    return result["spec"], result["observed"]


def view_of(changes: Changes, members: int = 3) -> ClusterView:
    """Returns ``state`` as the input of a rule."""
    spec, observed = state(changes, members)
    assert observed.cluster_identity is not None
    return ClusterView(spec, observed, observed.cluster_identity)


def outline(result: object) -> str:
    """Returns a rule's results in short form, for example ``DeleteClaim 1, Wait Stop``. Empty if there are none."""
    match result:
        case Wait():
            return f"Wait {result.kind}"
        case Stall():
            return f"Stall {result.remedy.action if result.remedy else result.reason}"
        case WriteIdentity():
            return result.step
        case MemberAction():
            return f"{type(result).__name__} {result.number}"
        case Iterable():
            return ", ".join(map(outline, result))
    return "" if result is None or result == Rest() else type(result).__name__
