"""Clusters of every size are created and scaled by editing ``spec.replicas``, and keep serving meanwhile."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pytest

from tests.deployment.e2e.trials import DISK, Trial

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.mark.parametrize(
    "sizes",
    [(1,), (3,), (5,), (7,), (3, 5, 1), (1, 3, 7, 3, 1), (1, 7), (2, 4, 3)],
    ids=lambda sizes: "-".join(map(str, sizes)),
)
def test_scaling_under_load_loses_no_write(new_cluster: Callable[..., Trial], sizes: Sequence[int]) -> None:
    trial = new_cluster("size-" + "-".join(map(str, sizes)), replicas=sizes[0], logBuffer=DISK)
    with trial.under_writes():
        for size in sizes[1:]:
            trial.scale(size)
            trial.wait(f"{size} members", trial.matches_spec)
