"""A command stays with the cluster that responded first."""

from contextlib import closing

import pytest
from raftkv_node.history.cluster import Cluster
from raftkv_node.history.selection import Selection

from tests.support.store.driver import CLUSTER, Driver
from tests.support.store.remote import StoreRemote


def test_an_endpoint_of_another_cluster_is_rejected(driver):
    cluster = Cluster(StoreRemote(driver), Selection([b"/"], ""))
    other = Driver(driver.path.with_name("other"), cluster_id=CLUSTER + 1)
    cluster.remote = StoreRemote(other)
    with closing(other):
        for read in (cluster.revision, lambda: list(cluster.read(1))):
            with pytest.raises(ValueError, match=f"is not a member of cluster {CLUSTER:x}"):
                read()
