"""The short form of `routine.py`, for the library that never logs in a second time."""

import pytest

from tests.interop.applications.default_cluster import default_cluster
from tests.interop.applications.routine import Fleet, restart_and_idle

pytestmark = pytest.mark.slow


def test_python_etcd3_reads_writes_and_watches_through_a_rolling_restart_and_an_idle_period(tmp_path):
    """The members would let one of etcd's tokens expire within the idle period."""
    with (
        default_cluster(tmp_path, "--auth-token-ttl=1") as cluster,
        Fleet(tmp_path, cluster, ["python-etcd3"]) as fleet,
    ):
        fleet.restart(["python-etcd3"])
        fleet.check("the start")
        restart_and_idle(cluster, fleet, 3)
