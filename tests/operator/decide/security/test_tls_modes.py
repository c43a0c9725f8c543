"""Enabling and disabling TLS on a running cluster of 0.8.0. Members stay at most one step apart, despite crashes."""

from __future__ import annotations

import json
from random import Random

import pytest
from raftkv_operator.api import constants
from raftkv_operator.api.tls import Stage
from raftkv_operator.api.types import Object
from raftkv_operator.loop import ClusterLoop, Rest
from raftkv_operator.observe.interfaces import CLAIMS, CLUSTERS, PODS, STATEFUL_SETS
from raftkv_operator.observe.object_views import controller_uid

from tests.support.operator.world import NAME, OperatorCrash, World, sample

pytestmark = pytest.mark.slow


def previous(replicas: int, **storage: str) -> Object:
    """Returns a spec of version 0.8.0, whose members use TLS only if ``tls`` is set."""
    return {**sample(replicas, **storage), "version": "0.8.0"}


def settled_previous() -> World:
    world = World(previous(3))
    world.settle()
    return world


def secure(**tls: object) -> Object:
    return {**previous(3), "tls": tls}


def stages(world: World) -> list[Stage]:
    notes = (pod["metadata"]["annotations"][constants.ANNOTATION_SETTINGS] for pod in world.of(PODS))
    return [Stage.read(json.loads(note)) for note in notes]


def converge(world: World, loop: ClusterLoop | None = None) -> set[str]:
    """Runs the operator until it is idle, restarting it after a crash. Returns every client TLS mode seen."""
    loop, offered = loop or world.operator(), set[str]()
    for _ in range(400):
        try:
            last = world.step(loop)
        except OperatorCrash:
            world.crash_at = None
            loop = world.operator()
            continue
        now = stages(world)
        assert {"Off", "Required"} - {one.peers for one in now}, "some members cannot connect to each other"
        assert {"Off", "Required"} - {one.clients for one in now}, "no client reaches all members"
        offered |= {one.clients for one in now}
        if isinstance(last.decision, Rest):
            return offered
    raise AssertionError(f"not at rest: {last}")


def restarts(world: World) -> int:
    return sum(1 for words in world.writes if words.startswith("evict"))


def test_enabling_or_disabling_tls_passes_through_a_mode_that_accepts_both_tls_and_plaintext() -> None:
    world = settled_previous()
    before = restarts(world)
    world.apply(secure())
    converge(world)
    assert {(one.peers, one.clients) for one in stages(world)} == {("Required", "Both")}
    assert restarts(world) - before == 6
    assert (world.status["tls"]["clients"], world.status["tls"]["clientSecret"]) == ("Both", "demo-tls-client")
    assert all(member["tls"] for member in world.status["members"])
    world.apply(secure(clients="Required"))
    assert converge(world) == {"Both", "Required"}
    world.apply(secure())
    assert converge(world) == {"Required"}, "unsetting the field keeps the mode"
    world.apply(secure(clients="Both"))
    converge(world)
    world.apply(previous(3))
    assert converge(world) == {"Both", "Off"}
    assert not any(stages(world))
    assert world.status.get("tls") is None
    world.check_settled()


def test_a_new_member_gets_the_tls_mode_of_the_existing_members() -> None:
    world = settled_previous()
    world.apply(secure())
    converge(world)
    world.apply({**secure(), "replicas": 5})
    converge(world)
    assert {(one.peers, one.clients) for one in stages(world)} == {("Required", "Both")}


def test_no_member_restarts_if_spec_tls_is_unset() -> None:
    world = settled_previous()
    before = restarts(world)
    converge(world)
    assert restarts(world) == before
    assert "tls" not in world.pod_of(1)["metadata"]["annotations"][constants.ANNOTATION_SETTINGS]


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(n, marks=pytest.mark.long) for n in range(3, 5))])
def test_members_converge_to_the_last_tls_spec_after_random_edits_and_faults(seed: int) -> None:
    """TLS changes overlap with each other, hibernation, deleted pods and operator crashes."""
    chance, world = Random(seed), settled_previous()
    loop = world.operator()
    for _ in range(12):
        match chance.randrange(5):
            case 0 | 1:
                tls = chance.choice([None, {}, {"clients": "Both"}, {"clients": "Required"}])
                spec = {key: value for key, value in world.cluster["spec"].items() if key != "tls"}
                world.apply(spec if tls is None else {**spec, "tls": tls})
            case 2:
                world.scale(chance.choice([0, 3, 3]))
            case 3 if world.of(PODS):
                world.end_pod(chance.choice(world.of(PODS)))
            case _:
                world.crash_at = (world.side_effects + chance.randrange(1, 4), chance.choice(["before", "after"]))
        for _ in range(chance.randrange(1, 25)):
            try:
                world.step(loop)
            except OperatorCrash:
                world.crash_at, loop = None, world.operator()
    world.crash_at = None
    world.scale(3)
    world.settle(world.operator())
    world.check_settled()
    wish = world.cluster["spec"].get("tls")
    for one in stages(world):
        assert one.peers == ("Off" if wish is None else "Required")
        assert one.clients in (
            [wish["clients"]] if wish and "clients" in wish else ["Both", "Required"] if one else ["Off"]
        )


@pytest.mark.long
@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("switched", ["on", "off"])
def test_a_tls_mode_change_survives_operator_crashes(switched: str, when: str) -> None:
    first = settled_previous()
    wish = secure()
    if switched == "off":
        first.apply(wish)
        converge(first)
        wish = previous(3)
    first.apply(wish)
    smooth = first.fork()
    converge(smooth)
    effects = smooth.side_effects - first.side_effects
    assert effects > 20
    for number in range(1, effects + 1, 4 if when == "before" else 5):
        world = first.fork()
        world.crash_at = (first.side_effects + number, when)
        converge(world)
        assert bool(stages(world)[0]) == (switched == "on")
        world.check_settled()


@pytest.mark.parametrize("began", ["with", "without"])
def test_the_client_tls_mode_survives_a_restore_in_place(began: str) -> None:
    """Otherwise a restore could lock out plaintext clients, or admit them to a cluster that required TLS."""
    world = World(secure() if began == "with" else previous(3))
    loop = world.settle()
    world.apply(secure())
    world.settle(loop)
    mode = "Required" if began == "with" else "Both"
    assert world.status["tls"]["clients"] == mode
    world.backups.places.add("s3://backups/prod/old.db")
    to = {"from": {"s3": {"bucket": "backups", "path": "prod/old.db"}}}
    old = world.status["clusterID"]
    world.apply({**world.cluster["spec"], "recovery": {"clusterID": old, "backTo": to}})
    world.settle(loop)
    assert world.status["clusterID"] != old
    assert world.status["tls"]["clients"] == mode


def retained(*wishes: Object | None) -> World:
    """Returns a cluster with policy Retain to which each ``tls`` value was applied in turn."""
    world = World()
    for tls in wishes:
        world.apply({**previous(3, whenDeleted="Retain"), **({} if tls is None else {"tls": tls})})
        world.settle()
    return world


def delete(world: World) -> None:
    world.delete_cluster()
    world.settle()
    uid = world.objects.pop((CLUSTERS.plural, NAME))["metadata"]["uid"]
    # As Kubernetes' garbage collector does.
    world.objects = {key: one for key, one in world.objects.items() if controller_uid(one) != uid}


@pytest.mark.parametrize(
    ("wishes", "again", "mode"),
    [
        ((None, {}), {}, "Both"),
        ((None,), {}, "Both"),
        (({},), {}, "Required"),
        ((None, {}, {"clients": "Required"}), {}, "Required"),
        ((None, {}), {"clients": "Required"}, "Required"),
    ],
    ids=str,
)
def test_the_client_tls_mode_survives_recreation_over_retained_disks(
    wishes: tuple[Object | None, ...], again: Object, mode: str
) -> None:
    world = retained(*wishes)
    delete(world)
    world.apply(secure(**again))
    assert converge(world) == {mode}


def test_a_cluster_adopted_from_0_1_0_disks_still_accepts_plaintext_clients() -> None:
    world = retained(None)
    delete(world)
    for claim in world.of(CLAIMS):
        for name in ("raftkv.dev/defaults", "raftkv.dev/clients"):
            claim["metadata"]["annotations"].pop(name, None)
    world.apply(secure())
    assert converge(world) == {"Both"}


def test_the_client_tls_mode_survives_the_deletion_of_all_stateful_sets() -> None:
    world = retained(None, {})
    for workload in world.of(STATEFUL_SETS):
        world.objects.pop((STATEFUL_SETS.plural, workload["metadata"]["name"]))
    world.tick()
    assert converge(world) == {"Both"}
