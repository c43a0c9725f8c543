"""The tests, files, headings and make targets that the manual names exist, and its generated tables are current."""

from __future__ import annotations

import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from tests.support.manual import PAGES, ROOT, anchors, page_name
from tools import reference
from tools.restart_fields import children


@cache
def _tests() -> frozenset[str]:
    """The names of all test functions and test files."""
    names = set()
    for path in (ROOT / "tests").rglob("*.py"):
        names.add(path.name)
        names.update(re.findall(r"^\s*(?:async )?def (test_\w+)", path.read_text(), flags=re.MULTILINE))
    return frozenset(names)


@pytest.mark.parametrize("page", PAGES, ids=page_name)
def test_every_test_that_a_page_names_exists(page: Path) -> None:
    for named in re.findall(r"`(test_[\w*.]+)`", page.read_text()):
        pattern = named.replace("...", "*")
        assert any(fnmatchcase(name, pattern) for name in _tests()), f"{page.name} names {named}, which does not exist"


@pytest.mark.parametrize("page", PAGES, ids=page_name)
def test_every_linked_file_exists(page: Path) -> None:
    for target in re.findall(r"\]\((?!https?:)([^)#\s]+)(?:#[^)]*)?\)", page.read_text()):
        assert (page.parent / target).exists(), f"{page.name} links to {target}, which does not exist"


@pytest.mark.parametrize("page", PAGES, ids=page_name)
def test_every_linked_heading_exists(page: Path) -> None:
    for target, anchor in re.findall(r"\]\((?!https?:)([^)#\s]*)#([^)\s]+)\)", page.read_text()):
        to = page.parent / target if target else page
        if to.suffix == ".md":
            assert anchor in anchors(to), f"{page.name} links to #{anchor} of {to.name}, which does not exist"


@pytest.mark.slow
@pytest.mark.parametrize("page", reference.PAGES, ids=lambda page: page.stem)
def test_the_generated_tables_are_current(page: Path) -> None:
    assert reference.written(page.read_text()) == page.read_text(), "run make docs to regenerate the tables"


def test_every_make_target_that_a_page_names_exists() -> None:
    targets = set(re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), flags=re.MULTILINE))
    for page in PAGES:
        for named in re.findall(r"(?:`|\$ )make ([a-z][\w-]*)", page.read_text()):
            assert named in targets, f"{page.name} names make {named}, which does not exist"


def test_the_testing_page_lists_every_regression_test_for_a_known_etcd_or_raft_bug() -> None:
    named = set(re.findall(r"`(test_\w+)`", (ROOT / "docs/internals/testing.md").read_text()))
    written = {name for name in _tests() if re.match(r"test_(etcd|raft|thesis)_[\d_]+[a-z]|test_etcd_nested_", name)}
    assert len(written) > 10
    assert written <= named


def _fields(schema: dict[str, Any], path: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields the path and schema of each field that is not a mere group of other fields."""
    for name, field in children(schema, path):
        if "properties" not in field:
            yield name, field
        yield from _fields(field, name)


@pytest.mark.parametrize("kind", ["RaftKVCluster", "RaftKVBackup", "RaftKVBackupSchedule"])
def test_crd_field_descriptions_state_their_defaults(kind: str) -> None:
    """The reference has no other column for them."""
    defaulted = {path: field for path, field in _fields(reference._schema("spec", kind)) if field.get("default")}
    assert defaulted
    for path, field in defaulted.items():
        assert f"defaults to {field['default']}".lower() in field["description"].lower(), path


def test_crd_field_descriptions_correctly_state_whether_a_change_restarts_members() -> None:
    schema = reference._schema("spec")
    claims = {
        path: found[1] == "the members"
        for path, field in _fields(schema)
        if (found := re.search(r"restarts (the members|no member)", field["description"]))
    }
    assert claims["auth.users[].weight"] and not claims["quotas"]
    assert {path: reference.restarts(schema, path) for path in claims} == claims
