"""The public interface of the previous release still exists and has the same meaning (`public_surface.py`)."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.releases.compat.public_surface import DELIBERATE_CHANGES, SURFACES, Surface, breaking_changes, surface
from tools import ROOT
from tools.releases import PREVIOUS

FROZEN = SURFACES / f"{PREVIOUS}.json"


def test_every_breaking_change_since_the_previous_release_is_listed_as_deliberate() -> None:
    frozen, today = json.loads(FROZEN.read_text()), surface()
    deliberate = frozen.pop(DELIBERATE_CHANGES)
    assert frozen.keys() == today.keys() and all(frozen.values())
    found = {sentence for part, names in frozen.items() for sentence in breaking_changes(part, names, today[part])}
    assert found == deliberate.keys(), f'undo the change, or list it under "{DELIBERATE_CHANGES}" in {FROZEN}'


def test_every_deliberate_change_quotes_an_upgrade_step_of_this_release() -> None:
    newer_entries, _, _ = (ROOT / "CHANGELOG.md").read_text().partition(f"\n## {PREVIOUS}\n")
    steps = newer_entries.partition("### Upgrade steps")[2].partition("\n### ")[0]
    for change, step in json.loads(FROZEN.read_text())[DELIBERATE_CHANGES].items():
        assert step and step in steps, change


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
