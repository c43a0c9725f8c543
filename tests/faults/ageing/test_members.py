"""The quick form of `make ageing`."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.faults.ageing import census, probed
from tests.faults.ageing.churn import Churn

pytestmark = [pytest.mark.slow, pytest.mark.interpreted("shrunk constants")]
WARM_UP_ROUNDS, ROUNDS = 10, 5


def growth_of(churn: Churn) -> list[str]:
    samples = []
    for rounds in (ROUNDS, 10 * ROUNDS):
        while churn.rounds < WARM_UP_ROUNDS + rounds:
            churn.run_round()
        samples.append(churn.take_census())
    young, old = samples
    return [text for name in old for text in census.growth(young[name], old[name])]


def test_members_keep_nothing_of_what_was_deleted(tmp_path: Path) -> None:
    with ExitStack() as stack:
        churn = Churn(stack, tmp_path, voters=2)
        churn.maintain()
        assert growth_of(churn) + churn.stale_series() == []


@pytest.mark.long
def test_commit_durations_that_wait_for_a_scrape_are_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(probed.LEAK_VARIABLE, "1")
    with ExitStack() as stack:
        assert any("Backend.kept_durations grew" in text for text in growth_of(Churn(stack, tmp_path, voters=1)))
