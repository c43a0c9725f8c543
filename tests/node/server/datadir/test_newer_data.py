"""A store with an unsupported feature level is rejected before the log is opened."""

from contextlib import closing, nullcontext
from dataclasses import replace

import pytest
from raftkv_node.adr.errors import Newer
from raftkv_node.pb.admin_pb2 import Settings
from raftkv_node.raft.configuration import initial_configuration
from raftkv_node.releases import FEATURE_LEVEL
from raftkv_node.server.datadir.newer_data import check_store
from raftkv_node.store.backend.install import BACKEND, COMPLETE

from tests.support.store.driver import TERM, Driver


@pytest.mark.parametrize(("name", "excess"), [(BACKEND, 0), (BACKEND, 1), (COMPLETE, 1)])
def test_a_backend_or_a_received_snapshot_is_rejected_above_the_supported_feature_level(tmp_path, name, excess):
    Driver(tmp_path / BACKEND).close()
    settings = Settings(feature_level=FEATURE_LEVEL + excess).SerializeToString()
    with closing(Driver(tmp_path / name)) as driver:
        driver.store.begin_anew(1, TERM, replace(initial_configuration([1]), settings=settings).encode(), [], 2)
        driver.commit()
    with pytest.raises(Newer, match="feature level") if excess else nullcontext():
        check_store(tmp_path)
