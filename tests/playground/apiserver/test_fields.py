"""Field ownership: comparing, updating, applying."""

from __future__ import annotations

import copy
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from raftkv_playground.apiserver import fields
from raftkv_playground.apiserver.errors import Failure
from raftkv_playground.apiserver.fields import Manager
from raftkv_playground.apiserver.schema.shapes import ANY, builtin, from_openapi

STATEFUL_SET = builtin("StatefulSet")
Managers = dict[tuple[str, str, str, str], Manager]


def _apply(
    live: dict[str, Any], config: dict[str, Any], managers: Managers, name: str, force: bool = False
) -> dict[str, Any]:
    writer = Manager(name, "Apply", "apps/v1", "", "2026-01-01T00:00:00Z")
    merged = fields.apply(live, config, STATEFUL_SET, managers, writer, set(), force)
    return live if merged is None else merged


def _containers(**images: str) -> dict[str, Any]:
    return {"spec": {"template": {"spec": {"containers": [{"name": n, "image": i} for n, i in images.items()]}}}}


def _images(item: dict[str, Any]) -> dict[str, Any]:
    return {c["name"]: c.get("image") for c in item["spec"]["template"]["spec"]["containers"]}


def test_items_of_keyed_lists_merge_by_their_key() -> None:
    managers: Managers = {}
    live = _apply({}, _containers(a="1"), managers, "one")
    live = _apply(live, _containers(b="2"), managers, "two")
    assert _images(live) == {"a": "1", "b": "2"}
    # Items that a manager omits are removed. The items of other managers remain.
    live = _apply(live, _containers(), managers, "two")
    assert _images(live) == {"a": "1"}


def test_a_conflict_names_the_manager_and_the_field() -> None:
    managers: Managers = {}
    live = _apply({}, _containers(a="1"), managers, "one")
    before = copy.deepcopy(live)
    with pytest.raises(Failure) as refused:
        _apply(live, _containers(a="2"), managers, "two")
    assert refused.value.code == 409
    assert 'conflict with "one": .spec.template.spec.containers[name="a"].image' in refused.value.message
    assert live == before
    live = _apply(live, _containers(a="2"), managers, "two", force=True)
    assert _images(live) == {"a": "2"}
    path = ("f:spec", "f:template", "f:spec", "f:containers", 'k:{"name":"a"}', "f:image")
    owners = {m.name for m in managers.values() if path in m.paths}
    assert owners == {"two"}


def test_shared_field_remains_until_its_last_manager_removes_it() -> None:
    managers: Managers = {}
    live = _apply({}, {"spec": {"replicas": 3, "minReadySeconds": 1}}, managers, "one")
    live = _apply(live, {"spec": {"replicas": 3}}, managers, "two")
    live = _apply(live, {"spec": {"minReadySeconds": 1}}, managers, "one")
    assert live["spec"] == {"replicas": 3, "minReadySeconds": 1}
    live = _apply(live, {"spec": {}}, managers, "two")
    assert live["spec"] == {"minReadySeconds": 1}


def test_atomic_values_are_owned_as_a_whole() -> None:
    config = {"spec": {"selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}}}}}
    owned = fields.field_set(config, STATEFUL_SET)
    assert ("f:spec", "f:selector") in owned
    assert not any(p[:3] == ("f:spec", "f:selector", "f:matchLabels") for p in owned)
    assert ("f:spec", "f:template", "f:metadata", "f:labels", "f:a") in owned


def test_update_takes_ownership_of_only_the_changed_fields() -> None:
    managers: Managers = {}
    old = _apply({"metadata": {}}, {"metadata": {}, "spec": {"replicas": 3, "serviceName": "s"}}, managers, "one")
    new = copy.deepcopy(old)
    new["spec"]["replicas"] = 4
    new["metadata"] = {"labels": {"x": "y"}}
    writer = Manager("two", "Update", "apps/v1", "", "2026-01-01T00:00:00Z")
    fields.update(old, new, STATEFUL_SET, managers, writer, set())
    by_name = {m.name: m.paths for m in managers.values()}
    assert by_name["one"] == {("f:spec", "f:serviceName")}
    assert by_name["two"] == {
        ("f:spec", "f:replicas"),
        ("f:metadata", "f:labels"),
        ("f:metadata", "f:labels", "f:x"),
    }
    gone = copy.deepcopy(new)
    del gone["spec"]["serviceName"]
    fields.update(new, gone, STATEFUL_SET, managers, Manager("two", "Update", "apps/v1", "", "t"), set())
    assert all(("f:spec", "f:serviceName") not in m.paths for m in managers.values())


def test_each_element_of_a_set_has_its_own_field_manager() -> None:
    shape = from_openapi(
        {
            "type": "object",
            "properties": {"tags": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"}},
        },
        root=True,
    )
    managers: Managers = {}
    one = Manager("one", "Apply", "v1", "", "t")
    live = fields.apply({}, {"tags": ["a"]}, shape, managers, one, set(), False) or {}
    two = Manager("two", "Apply", "v1", "", "t")
    live = fields.apply(live, {"tags": ["b"]}, shape, managers, two, set(), False) or {}
    assert live["tags"] == ["a", "b"]
    again = Manager("one", "Apply", "v1", "", "t")
    live = fields.apply(live, {"tags": []}, shape, managers, again, set(), False) or {}
    assert live["tags"] == ["b"]


def test_excess_managed_fields_entries_are_merged_into_one_entry() -> None:
    managers: Managers = {}
    item: dict[str, Any] = {"metadata": {}, "spec": {}}
    for n in range(15):
        new = copy.deepcopy(item)
        new["metadata"].setdefault("annotations", {})[f"k{n}"] = "v"
        writer = Manager(f"m{n:02}", "Update", "apps/v1", "", f"2026-01-01T00:00:{n:02}Z")
        fields.update(item, new, STATEFUL_SET, managers, writer, set())
        item = new
    names = [m.name for m in managers.values() if m.paths]
    assert "ancient-changes" in names
    assert len(names) <= fields.UPDATE_MANAGERS_LIMIT + 1
    every = set().union(*(m.paths for m in managers.values()))
    assert {("f:metadata", "f:annotations", f"f:k{n}") for n in range(15)} <= every


_names = st.text("abc.$", min_size=1, max_size=3)
_scalars = st.none() | st.booleans() | st.integers(-3, 3) | st.text("xy", max_size=2)
_values = st.recursive(
    _scalars, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(_names, inner, max_size=3), max_leaves=12
)
_objects = st.dictionaries(_names, _values, max_size=4)


@given(_objects)
def test_field_paths_round_trip_through_fields_v1(item: dict[str, Any]) -> None:
    paths = fields.field_set(item, ANY)
    assert fields.from_fields_v1(fields.to_fields_v1(paths)) == paths


@given(_objects, _objects)
def test_the_field_diff_is_empty_only_for_equal_objects(old: dict[str, Any], new: dict[str, Any]) -> None:
    difference = fields.compare(old, new, ANY)
    assert (old == new and not _type_change(old, new)) == (
        not (difference.added or difference.removed or difference.modified)
    )
    assert not difference.added & difference.removed


def _type_change(a: Any, b: Any) -> bool:
    """Returns whether any value differs in type. True and 1 are equal in Python but not in JSON."""
    if isinstance(a, dict) and isinstance(b, dict):
        return any(_type_change(a[k], b[k]) for k in a.keys() & b.keys())
    if isinstance(a, list) and isinstance(b, list):
        return any(_type_change(x, y) for x, y in zip(a, b, strict=False))
    return type(a) is not type(b)


def _overlay(live: Any, config: Any) -> Any:
    """Returns the expected result of a first apply without a schema: maps are merged, and other values are replaced."""
    if isinstance(live, dict) and isinstance(config, dict):
        return live | {key: _overlay(live.get(key), value) for key, value in config.items()}
    return live if config is None and isinstance(live, dict) else config  # A null does not clear a map.


@given(_objects, _objects)
@example({"a": {"b": 1, "c": [1]}}, {"a": {"c": [2], "d": 3}})
def test_applying_the_same_configuration_twice_changes_nothing(live: dict[str, Any], config: dict[str, Any]) -> None:
    managers: Managers = {}
    expected = copy.deepcopy(_overlay(live, config))
    merged = fields.apply(live, config, ANY, managers, Manager("m", "Apply", "v1", "", "t"), set(), True) or live
    assert merged == expected
    owned = {identity: set(manager.paths) for identity, manager in managers.items()}
    assert fields.apply(merged, config, ANY, managers, Manager("m", "Apply", "v1", "", "t"), set(), True) is None
    assert {identity: manager.paths for identity, manager in managers.items()} == owned
