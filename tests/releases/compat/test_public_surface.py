"""The public interface of earlier releases still exists and has the same meaning (`public_surface.py`)."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.releases.compat.public_surface import Surface, breaking_changes, surface

FROZEN = sorted((Path(__file__).parent / "surface").glob("*.json"))

CHOSEN_WHEN_MADE = frozenset(
    f"custom resource spec .{field} has gone"
    for field in ("image .repository default", "storage .size default", "storage default size")
)
"""Fields whose defaults the operator records when it creates a cluster (``status.identity.defaults``).

Existing clusters were stored with the defaults of their release.
"""
DEFAULT_STATUS = frozenset(
    f"{resource} status had no default and has {{'observedGeneration': -1}}"
    for resource in ("custom resource", "backup resource RaftKVBackup", "backup resource RaftKVBackupSchedule")
)
"""This default corrects a wrong result: Helm and Flux reported a resource without a status as ready."""
NEVER_REPORTED = frozenset({"condition or Event reason AlreadyExists has gone"})
"""A frozen string literal that releases only compared with the API server's errors."""
BUMPS_BY_DEFAULT = frozenset({"command raftkv snapshot restore --bump-revision default was '0' and is 'None'"})
"""This default corrects wrong results: a restored cluster reused revisions."""


@pytest.fixture(scope="module")
def today() -> Surface:
    return surface()


@pytest.mark.parametrize("release", FROZEN, ids=lambda path: path.stem)
def test_the_public_interface_has_no_breaking_changes_since_any_release(release: Path, today: Surface) -> None:
    frozen = json.loads(release.read_text())
    assert len(frozen) == (8 if release.stem == "0.1.0" else len(today)) and all(frozen.values())
    found = [sentence for part, names in frozen.items() for sentence in breaking_changes(part, names, today[part])]
    accepted = CHOSEN_WHEN_MADE | DEFAULT_STATUS | NEVER_REPORTED | BUMPS_BY_DEFAULT
    found = [sentence for sentence in found if sentence not in accepted]
    assert not found, "since " + release.stem + ":\n" + "\n".join(found)


OLD: dict[str, Any] = {
    "--a": {"default": "1", "variables": ["A"]},
    "--b": {"minimum": 1, "maximum": 9},
    "--t": {"type": "string"},
}


@pytest.mark.parametrize(
    ("new", "says"),
    [
        ({**OLD, "--c": {"default": "3"}}, None),
        ({**OLD, "--a": {"default": "1", "variables": ["A", "B"], "choices": ["1"]}}, None),
        ({**OLD, "--b": {"minimum": 0, "maximum": 10}}, None),
        ({**OLD, "--t": {"type": "integer or string"}}, None),
        ({**OLD, "--t": {"type": "integer"}}, "flag --t type was 'string' and is 'integer'"),
        ({"--b": OLD["--b"], "--t": OLD["--t"]}, "flag --a has gone"),
        ({**OLD, "--a": {"default": "2", "variables": ["A"]}}, "flag --a default was '1' and is '2'"),
        ({**OLD, "--a": {"default": "1", "variables": ["B"]}}, "flag --a variables has no 'A' any more"),
        ({**OLD, "--b": {"minimum": 2, "maximum": 9}}, "flag --b minimum was 1 and is 2: what was taken is refused"),
        ({**OLD, "--b": {"minimum": 1, "maximum": 8}}, "flag --b maximum was 9 and is 8: what was taken is refused"),
        ({**OLD, "--b": {**OLD["--b"], "default": "5"}}, "flag --b had no default and has '5'"),
        ({**OLD, "--c": {"required": True}}, "flag --c is new, and must be given"),
    ],
)
def test_only_incompatible_changes_are_reported(new: Surface, says: str | None) -> None:
    assert list(breaking_changes("flag", OLD, new)) == ([says] if says else [])


def test_making_a_required_flag_optional_is_not_a_breaking_change() -> None:
    assert not list(breaking_changes("flag", {"--a": {"required": True}}, {"--a": {}}))


def test_metric_labels_are_compared_only_if_they_were_recorded_for_both_versions() -> None:
    unseen, seen = {"m": {"labels": None}}, {"m": {"labels": ["cluster"]}}
    assert not [*breaking_changes("metric", unseen, seen), *breaking_changes("metric", seen, unseen)]
