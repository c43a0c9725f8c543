"""A short version of `make crash-states` that runs each scenario and each injected bug once.

The real log runs on a simulated disk and memory that lose all data that is not durable. The seed is fixed, unless
`FRESH=1` is set.
"""

from __future__ import annotations

import pytest
from raftkv_node.adr.records import entry, hard_state, snapshot

from tests.support.adr.crash import Disk, Inode
from tests.support.adr.crash_generations import explore as explore_generations
from tests.support.adr.crash_scenarios import SCENARIOS, Scenario, run
from tests.support.adr.crash_states import EMPTY, Allowed, Bounds, State, Tree, Violation
from tests.support.adr.injected_bugs import BUGS, InjectedBug, explore
from tests.support.fixed_seeds import choose_seed

QUICK = Bounds(exhaustive=16, samples=2, second_every=40, second_moments=4)


def case_id(item: Scenario | InjectedBug) -> str:
    return item.name.replace(" ", "-")


@pytest.mark.slow
@pytest.mark.parametrize("scenario", SCENARIOS, ids=case_id)
def test_acknowledged_records_are_recovered_from_every_crash_state(scenario: Scenario) -> None:
    """D2 to D9: in every crash state the log opens, has all acknowledged records, and has no unwritten record."""
    seed = choose_seed()
    tally = run(scenario, seed, QUICK, worlds=1)
    assert not tally.violations, tally.violations
    assert tally.states > 30 and tally.recoveries > 10, tally
    # After a kill, unflushed words in the old ring stay uncertain, so there are too many states to enumerate.
    assert tally.exhausted > 10 or scenario.cut == "kill", tally


def test_d1_torn_write_does_not_revive_a_record_of_an_older_generation() -> None:
    tally = explore_generations()
    assert not tally.violations
    assert tally.exhausted == tally.moments == 10 and tally.exhaustive > 40


@pytest.mark.slow
@pytest.mark.parametrize("plant", BUGS, ids=case_id)
def test_injected_bug_is_detected(plant: InjectedBug) -> None:
    assert explore(plant, 1, QUICK).violations, "no crash state exposed the injected bug"


# --- tests of the crash simulator ---


def test_the_crash_state_search_visits_every_path_of_a_decision_tree() -> None:
    tree, paths, more = Tree(), [], True
    while more:
        first = tree.choose(2)
        paths.append((first, tree.choose(1)) if first else (first,))
        more = tree.advance()
    assert paths == [(0,), (1, 0), (1, 1), (2, 0), (2, 1)]


def test_simulated_power_cut_keeps_synced_data_and_an_arbitrary_subset_of_unsynced_sectors() -> None:
    disk = Disk({1: Inode(b"a" * 600, b"a" * 512 + b"b" * 588)}, {"f": 1}, {"f": 1, "g": None})
    tree, seen, more = Tree(), set(), True
    while more:
        state = disk.after_power_cut(tree.choose)
        seen.add((state["f"], "g" in state))
        more = tree.advance()
    old, new = b"a" * 600, b"a" * 512 + b"b" * 588
    contents = {old, old[:512] + new[512:600], new, old[:600].ljust(1024, b"\0") + new[1024:]}
    assert {data for data, _ in seen if len(data or b"") == 600} == {old, old[:512] + new[512:600]}
    assert contents <= {data for data, _ in seen} and len(seen) == 2 * len({data for data, _ in seen})


@pytest.mark.parametrize(
    "shown, invariant",
    [
        (EMPTY, "NO_VOTE_TWICE"),
        (State((2, 0xB, 0), 0, ((1, 1, b"one"),)), "NO_VOTE_TWICE"),
        (State((2, 0xA, 0)), "ACKNOWLEDGED_IMPLIES_DURABLE"),
        (State((2, 0xA, 0), 0, ((1, 1, b"one"), (1, 2, b"x"))), "RECOVERED_IS_PREFIX"),
        ("refused", "A_CRASH_IS_NO_CORRUPTION"),
    ],
)
def test_checker_names_the_violated_invariant(shown: State | str, invariant: str) -> None:
    past = EMPTY.after(hard_state(2, 0xA, 0))
    known = past.after(entry(1, 1, 0, b"one"))
    with pytest.raises(Violation) as found:
        Allowed([known, known.after(entry(1, 2, 0, b"two"))], [EMPTY, past]).judge(shown)
    assert found.value.invariant == invariant


def test_log_model_supports_snapshots_and_prefix_truncation() -> None:
    state = EMPTY.after(entry(1, 1, 0, b"a")).after(entry(1, 2, 0, b"b")).after(entry(1, 3, 0, b"c"))
    cut = State(base=2, log=((1, 3, b"c"),))
    assert cut.shows(state, 3) and not cut.shows(state, 2)
    assert state.after(snapshot(4, 9)) == State(base=9)
