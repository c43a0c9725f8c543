"""The operator recognizes the messages with which a real member refuses to start."""

import errno
import os
from pathlib import Path

import pytest
from raftkv_node.adr.errors import RingDamaged
from raftkv_node.adr.os_errors import describe_error
from raftkv_node.pb import admin_pb2
from raftkv_operator.api import constants
from raftkv_operator.observe.containers import MEMBER_CONTAINER, MESSAGE_LIMIT_CHARACTERS, exit_message
from raftkv_operator.observe.exit_reports import ExitReport

from tests.support.polling import wait_until
from tests.support.server.managed_members import Cluster, put, settings

LONG_HOST_NAME = "gke-production-europe-west4-storage-pool-1a2b3c4d-x9yz.europe-west4-a.c.example-project.internal"


@pytest.mark.slow
def test_the_disk_position_is_read_from_a_real_members_refusals(tmp_path, monkeypatch):
    cluster = Cluster(tmp_path, 1)
    (member,) = cluster.nodes
    usual = member.arguments

    def refusal(code, *flags):
        member.arguments = [*usual, *flags]
        member.start()
        assert member.wait() == code
        return ExitReport.parse(exit_message({}, MEMBER_CONTAINER, {"exitCode": code, "message": member.log_text()}))

    try:
        member.start()
        member.call("Bootstrap", admin_pb2.BootstrapRequest(identity=member.identity(), settings=settings(1)))
        cluster.change("SetSettings", settings=settings(1, opened=True))
        wait_until("a leader", member.healthy)
        for _ in range(10):
            put(member, b"key", b"value")
        member.stop()
        member.start()
        wait_until("a leader", member.healthy)
        last = member.describe()
        member.kill()
        copied = refusal(constants.EXIT_MISMATCH, "--namespace=copies")
        (tmp_path / "ring0").rename(tmp_path / "unmounted")
        (tmp_path / "ring0").mkdir()
        missing = refusal(constants.EXIT_ABSENT)
        monkeypatch.setenv("NODE_NAME", LONG_HOST_NAME)
        elsewhere = refusal(constants.EXIT_ABSENT)
    finally:
        member.kill()
    assert member.log_text().splitlines()[-1].index(elsewhere.position_note) > MESSAGE_LIMIT_CHARACTERS
    assert copied.copied_disk and not missing.copied_disk and missing.concerns_log_buffer
    index, term = copied.last_entry
    assert 1 <= term <= last.term < 10 < index
    assert missing.last_entry == elsewhere.last_entry == (index, term)


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
def test_a_full_data_volume_is_distinguished_from_a_full_log_buffer_volume(number):
    for directory, expected in ((constants.DATA_DIR, True), (constants.LOG_BUFFER_DIR, False)):
        message = describe_error(OSError(number, os.strerror(number), f"{directory}/file"))
        assert ExitReport.parse(message).data_volume_full == expected


def test_damage_to_the_log_buffer_alone_is_recognized():
    assert ExitReport.parse(str(RingDamaged(Path(constants.LOG_BUFFER_DIR, "1.ring"), "CRC"))).only_buffer_damaged
