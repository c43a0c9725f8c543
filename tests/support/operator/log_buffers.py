"""Simulated clusters with each kind of log buffer, and views of their pods and claims."""

from __future__ import annotations

from functools import cache
from typing import Any

from raftkv_operator.api import constants
from raftkv_operator.api.log_buffer import LogBuffer
from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import CLAIMS, PODS
from raftkv_operator.observe.object_views import PodView

from tests.support.operator.hosts import LOCAL_CLASS
from tests.support.operator.spec_cases import LOCAL_DISK, MEMORY, PMEM, on_claim
from tests.support.operator.world import World, sample

BUFFERS: dict[str, Object] = {
    "disk": {"medium": "Disk"},
    "pmem": PMEM,
    "local-disk": LOCAL_DISK,
    "claim": on_claim(storageClassName=LOCAL_CLASS),
    "memory": MEMORY,
}
"""A ``logBuffer`` of each medium and source."""


@cache
def _settled_on(buffer: str) -> World:
    world = World({**sample(3), "logBuffer": BUFFERS[buffer]})
    world.settle()
    return world


def settled_on(buffer: str) -> World:
    """Returns a cluster of three members that matches its spec, with one of ``BUFFERS``."""
    return _settled_on(buffer).fork()


def edit(world: World, **fields: Any) -> None:
    """Replaces fields of the spec."""
    world.apply({**world.cluster["spec"], **fields})


def run(world: World, passes: int) -> None:
    """Runs a new operator for some passes, each of which takes one second."""
    loop = world.operator()
    for _ in range(passes):
        world.step(loop)


def numbers(world: World) -> list[int]:
    """Returns the numbers of the members. A replaced member has a new number."""
    return [member["number"] for member in world.status["identity"]["members"]]


def pod_uids(world: World) -> set[str]:
    return {pod["metadata"]["uid"] for pod in world.of(PODS)}


def pod_buffers(world: World) -> set[LogBuffer]:
    return {view.log_buffer for view in map(PodView.read, world.of(PODS)) if view is not None}


def buffer_claims(world: World) -> list[Object]:
    return [claim for claim in world.of(CLAIMS) if constants.LABEL_BUFFER_OF in claim["metadata"]["labels"]]


def check_changed(world: World) -> None:
    """Checks that the original members run on the desired log buffer, and that the change left nothing behind."""
    world.check_settled()
    assert numbers(world) == [1, 2, 3]
    assert {buffer.place for buffer in pod_buffers(world)} == {world.spec.log_buffer.place}
    assert len(buffer_claims(world)) == (3 if world.spec.buffer_claim_suffix else 0)
    annotated = [o for o in world.objects.values() if o["metadata"].get("annotations")]
    assert not [o for o in annotated if constants.ANNOTATION_BUFFER_CHANGE in o["metadata"]["annotations"]]
