"""A RaftKV member and an etcd member, both with auth, and a store without a member."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from tests.support.backup.tenant import Tenant
from tests.support.server.etcd_process import EtcdProcess
from tests.support.server.processes import NodeProcess, cluster
from tests.support.server.users import READWRITE, add_user, enable
from tests.support.store.driver import Driver, fast_folder


@pytest.fixture(scope="module", params=[NodeProcess, pytest.param(EtcdProcess, marks=pytest.mark.slow)])
def root(request, tmp_path_factory):
    with cluster(tmp_path_factory.mktemp("history"), 1, "disk", ("--bcrypt-cost=4",), request.param) as made:
        client = enable(made.members[0])
        add_user(client, "shop", (READWRITE, b"/shop/", b"/shop0"))
        yield client


@pytest.fixture
def shop(root, tmp_path, capsys):
    return Tenant(root.log_in("shop"), tmp_path, capsys)


@pytest.fixture
def driver():
    with fast_folder() as directory, closing(Driver(Path(directory, "store"))) as opened:
        yield opened
