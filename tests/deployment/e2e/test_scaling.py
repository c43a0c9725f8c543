"""Clusters of every size are created and scaled by editing ``spec.replicas``, and keep serving meanwhile."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from tests.deployment.e2e.kube import service_address
from tests.deployment.e2e.secure_clients import secret_data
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


def test_a_scale_in_fails_no_request_of_the_clients_behind_the_service(
    new_cluster: Callable[..., Trial], tmp_path: Path
) -> None:
    trial = new_cluster("shrinking")
    trial.create()
    address, app = service_address(trial.kubectl, trial.name), secret_data(trial.kubectl, "shrinking-user-app")
    (tmp_path / "ca.crt").write_bytes(app["ca.crt"])
    login = (
        f"-cacert={tmp_path}/ca.crt",
        f"-server-name={app['host'].decode()}",
        f"-user=app:{app['password'].decode()}",
    )
    with steady_load(f"https://{address}", *login, "-clients=12", "-puts=50", "-reads=20", "-watch", "-lock") as report:
        trial.scale(1)
        trial.wait("one member", trial.matches_spec)
    assert report.errors == {}
    assert report.succeeded.keys() == {"put", "read", "watch", "lock"}
