"""The record from which a member learns when its previous process stopped."""

import os
import time

import pytest
from raftkv_node.server.datadir import last_alive
from raftkv_node.server.datadir.last_alive import FILE_NAME, MAX_AGE_SECONDS, LastAlive

from tests.support.polling import wait_until


@pytest.fixture
def path(tmp_path, monkeypatch):
    monkeypatch.setattr(last_alive, "INTERVAL_SECONDS", 0.01)
    return tmp_path / FILE_NAME


def test_the_first_process_reports_no_earlier_stop_and_an_immediate_restart_no_outage(path):
    assert LastAlive(path.parent).start() == 0
    restarted_at = time.time()
    assert restarted_at <= LastAlive(path.parent).start() <= time.time()


def test_a_process_reports_the_age_of_the_record_and_then_keeps_it_current(path):
    path.touch()
    os.utime(path, (1000, 1000))
    assert LastAlive(path.parent).start() == 1000 + MAX_AGE_SECONDS
    for _ in range(2):
        os.utime(path, (1000, 1000))
        wait_until("a current record", lambda: path.stat().st_mtime > 1000)


def test_a_record_that_cannot_be_synced_is_deleted(path, monkeypatch):
    def fail(_fd):
        raise OSError

    monkeypatch.setattr(os, "fsync", fail)
    LastAlive(path.parent).start()
    wait_until("the deletion", lambda: not path.exists())
