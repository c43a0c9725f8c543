"""A bug in the thread that reads the source's watch."""

from unittest.mock import MagicMock

import pytest
from raftkv_node.follow.progress import Progress
from raftkv_node.follow.source import Watch
from raftkv_node.remote.client import Unreachable

from tests.support.polling import wait_until


def test_an_exception_is_counted_and_ends_the_watch_with_an_error_that_is_retried(monkeypatch) -> None:
    remote, progress = MagicMock(), Progress()
    monkeypatch.setattr("threading.excepthook", progress.report_thread)
    remote.channel().stream_stream()().__iter__.side_effect = ZeroDivisionError
    with pytest.raises(Unreachable, match="internal error"):
        Watch(remote, 1, MagicMock(), MagicMock()).wait_created()
    wait_until("the count", lambda: progress._errors.collect()[0].samples[0].value == 1)
