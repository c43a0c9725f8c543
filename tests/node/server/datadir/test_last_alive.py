"""The record from which a member learns when its previous process stopped."""

import errno
import os
import time
from unittest.mock import Mock

import pytest
from raftkv_node.adr.manifest import MANIFEST_FILE
from raftkv_node.server.datadir import last_alive
from raftkv_node.server.datadir.last_alive import FILE_NAME, MAX_AGE_SECONDS, MIN_FEATURE_LEVEL, LastAlive

from tests.support.polling import wait_until


@pytest.fixture
def path(tmp_path, monkeypatch):
    monkeypatch.setattr(last_alive, "INTERVAL_SECONDS", 0.01)
    return tmp_path / FILE_NAME


def start(path):
    return LastAlive(path.parent, Mock()).start(MIN_FEATURE_LEVEL)


def test_the_first_process_reports_no_earlier_stop_and_an_immediate_restart_no_outage(path):
    assert start(path) == 0
    restarted_at = time.time()
    assert restarted_at <= start(path) <= time.time()


def test_a_process_reports_the_age_of_the_record_and_then_keeps_it_current(path):
    path.touch()
    os.utime(path, (1000, 1000))
    assert start(path) == 1000 + MAX_AGE_SECONDS
    for _ in range(2):
        os.utime(path, (1000, 1000))
        wait_until("a current record", lambda: path.stat().st_mtime > 1000)


def test_no_record_is_kept_while_a_rollback_could_leave_it_outdated(path):
    recorder = LastAlive(path.parent, Mock())
    assert recorder.start(MIN_FEATURE_LEVEL - 1) == 0 and not (recorder.is_started or path.exists())


def test_a_record_that_cannot_be_synced_is_deleted_and_later_created_again(path, monkeypatch):
    logger = Mock()
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", Mock(side_effect=OSError(errno.EIO, "failed")))
        LastAlive(path.parent, logger).start(MIN_FEATURE_LEVEL)
        wait_until("the deletion", lambda: logger.warn.called and not path.exists())
        (path.parent / MANIFEST_FILE).touch()
    wait_until("a new record", path.exists)
    assert logger.warn.call_count == 1
