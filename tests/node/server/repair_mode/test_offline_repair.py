"""Tests the check that a log continues a snapshot."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from raftkv_node.adr import records
from raftkv_node.adr.level import Level
from raftkv_node.adr.log import Log
from raftkv_node.adr.options import Identity, LogOptions
from raftkv_node.raft.configuration import initial_configuration
from raftkv_node.raft.ready import Snapshot
from raftkv_node.server.repair_mode.offline_repair import continues_log, replace_log


def test_d23_a_replaced_log_continues_only_the_snapshot_that_replaced_it(tmp_path: Path) -> None:
    """A repair installs a second snapshot if the member's data is also rejected in a dispute."""
    options = LogOptions(data_dir=tmp_path, identity=Identity(1, 1, 1, bytes(16)), minimum_durability=Level.PROCESS)
    log, recovered = Log.open(options)
    with closing(log):
        log.append([records.snapshot(1, 10), records.entry(1, 11, 0, b"")])
        assert [index for index in range(1, 20) if continues_log(log, index, 1)] == [10, 11]
        replace_log(log, recovered, Snapshot(8, 2, 1, initial_configuration((1, 2, 3))))
        assert [(index, term) for index in range(1, 20) for term in (1, 2) if continues_log(log, index, term)] == [
            (8, 2)
        ]
