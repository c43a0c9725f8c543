"""Clusters of every size are created and scaled by editing ``spec.replicas``, and keep serving meanwhile."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pytest

from tests.deployment.e2e.kube import CLIENT_PORT
from tests.deployment.e2e.trials import DISK, Trial
from tests.support.steady_client import steady_load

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


def test_a_scale_in_fails_no_request_of_the_clients_behind_the_service(new_cluster: Callable[..., Trial]) -> None:
    trial = new_cluster("shrinking")
    trial.create()
    address = trial.kubectl.get("service", trial.name)["spec"]["clusterIP"]
    with steady_load(f"{address}:{CLIENT_PORT}", "-clients=12", "-puts=50", "-reads=20", "-watch", "-lock") as report:
        trial.scale(1)
        trial.wait("one member", trial.matches_spec)
    assert report.errors == {}
    assert report.succeeded.keys() == {"put", "read", "watch", "lock"}
