"""A log buffer on a local disk whose file system writes more than the block that a sync is padded to."""

from __future__ import annotations

import io
import mmap
import os
from pathlib import Path
from types import SimpleNamespace

import pytest
from raftkv_node.adr.disk_durability import Disks
from raftkv_node.config.loading import parse_arguments
from raftkv_node.pb import admin_pb2
from raftkv_node.server.datadir.identity import Identity
from raftkv_node.server.lifecycle import start
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.services.admin import AdminService


@pytest.mark.parametrize(
    ("kind", "block_bytes", "page_bytes", "warns"),
    [("xfs", 4096, 4096, False), ("xfs", 65536, 4096, True), ("xfs", 4096, 65536, True), ("zfs", 65536, 4096, False)],
)
def test_d18_a_member_warns_if_the_file_system_block_size_or_page_size_risks_torn_log_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, block_bytes: int, page_bytes: int, warns: bool
) -> None:
    config = parse_arguments([f"--adr-path={tmp_path}", "--adr-medium=local-disk", "--adr-survives-power-loss"], {})
    monkeypatch.setattr(os, "statvfs", lambda _path: SimpleNamespace(f_frsize=block_bytes))
    monkeypatch.setattr(mmap, "PAGESIZE", page_bytes)
    monkeypatch.setattr(Disks, "mount_of", lambda _disks, _path: SimpleNamespace(kind=kind, on_network=False))
    lines = io.StringIO()
    start._warn_about_file_systems(config, Logger(stream=lines))
    assert ("units of 65536 bytes" in lines.getvalue(), bool(lines.getvalue())) == (warns, warns)

    replies: list[bytes] = []
    host = SimpleNamespace(config=config, member=None, integrity=None, identity=Identity(bytes(16)), started=0.0)
    AdminService(host)._describe(SimpleNamespace(ok=replies.append), admin_pb2.DescribeRequest(), 0.0)
    assert ("units of 65536 bytes" in admin_pb2.DescribeResponse.FromString(replies[0]).log_buffer_risk) == warns
