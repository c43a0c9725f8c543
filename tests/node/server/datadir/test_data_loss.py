"""Proven data loss is recorded permanently, and a sole member can recover with --force-new-cluster."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from raftkv_node.adr.commands import drain, verify
from raftkv_node.adr.errors import EXIT_ABSENT, EXIT_CORRUPT, EXIT_PROVEN_LOST
from raftkv_node.adr.files import Files, read_document, write_document
from raftkv_node.config.errors import EXIT_USAGE

from tests.support.polling import wait_until
from tests.support.server.force_new_cluster import ACCEPT, FLAG, get, members, put, run
from tests.support.server.processes import NodeProcess, free_ports
from tests.support.server.startup_errors import refused, ring_file

pytestmark = pytest.mark.slow


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    """A sole member that was killed with one key on disk and another only in its log buffer."""
    made = NodeProcess("n1", tmp_path / "n1", *free_ports(2))
    ring = tmp_path / "ring"
    ring.mkdir()
    slow = ("--adr-drain-interval", "60s", "--adr-drain-size", "100Mi")
    made.arguments = [
        *("--initial-cluster", f"n1={made.peer_url}", "--adr-path", str(ring), "--adr-size", "4Mi"),
        *("--minimum-durability", "process"),
    ]
    made.start()
    wait_until("healthy member", made.healthy)
    put(made, b"drained", b"1")
    assert made.stop() == 0
    made.arguments += slow
    made.start()
    wait_until("healthy member", made.healthy)
    put(made, b"in the ring", b"1")
    made.kill()
    yield made
    if made.running:
        made.kill()


def manifest(node: NodeProcess, **fields: object) -> None:
    """Rewrites fields of the manifest."""
    path = node.data_dir / "manifest.json"
    document = read_document(path)
    assert document is not None
    write_document(Files(), path, {**document, **fields})


def boot_id(node: NodeProcess) -> str:
    document = read_document(node.data_dir / "manifest.json")
    assert document is not None
    return str(document["boot_id"])


def test_m15_a_member_that_once_detected_data_loss_refuses_to_start_on_every_later_attempt(
    node: NodeProcess,
) -> None:
    """Row 9: the record persists when the evidence disappears, for example after the disk moves to another host."""
    same = boot_id(node)
    manifest(node, boot_id="another boot")
    refused(node, EXIT_PROVEN_LOST, "was rebooted")
    manifest(node, boot_id=same)
    refused(node, EXIT_PROVEN_LOST, "proven lost", "an earlier start", "was rebooted")
    ring_file(node).unlink()
    refused(node, EXIT_PROVEN_LOST, "proven lost")
    note = node.data_dir / "proven-lost.json"
    note.write_bytes(note.read_bytes().replace(b"reboot", b"rebook"))
    refused(node, EXIT_PROVEN_LOST, "proven lost", "damaged")


def test_m15_the_verify_and_drain_commands_report_previously_detected_data_loss(node: NodeProcess) -> None:
    """`verify` still reports the intact part, which helps to choose a member to recover from."""
    same = boot_id(node)
    manifest(node, boot_id="another boot")
    refused(node, EXIT_PROVEN_LOST)
    manifest(node, boot_id=same)
    lines: list[str] = []
    assert verify(node.data_dir, output=lines.append) == EXIT_PROVEN_LOST
    assert any(line.startswith("intact up to LSN") for line in lines)
    assert "proven lost" in lines[-1]
    assert verify(node.data_dir, output=lines.append, as_json=True) == EXIT_PROVEN_LOST
    assert "proven lost" in json.loads(lines[-1])["refused"]
    before = (node.data_dir / "manifest.json").read_bytes()
    assert drain(node.data_dir, output=lines.append) == EXIT_PROVEN_LOST
    assert (node.data_dir / "manifest.json").read_bytes() == before


def rebooted(node: NodeProcess) -> None:
    manifest(node, boot_id="another boot")


def cut_short(node: NodeProcess) -> None:
    with ring_file(node).open("r+b") as file:
        file.truncate(1 << 20)


def overwritten(node: NodeProcess) -> None:
    """Corrupts a record that later records prove to have been durable."""
    with ring_file(node).open("r+b") as file:
        data = file.read()
        file.seek(data.index(b"in the ring"))
        file.write(b"garbage")


def removed(node: NodeProcess) -> None:
    ring_file(node).unlink()


@pytest.mark.parametrize(
    "harm, code, is_kept",
    [
        (rebooted, EXIT_PROVEN_LOST, True),
        (cut_short, EXIT_CORRUPT, True),
        (overwritten, EXIT_CORRUPT, True),
        (removed, EXIT_ABSENT, False),
    ],
)
def test_m6_d10_a_sole_member_recovers_from_log_buffer_loss_with_force_new_cluster(
    node: NodeProcess, harm: Callable[[NodeProcess], None], code: int, is_kept: bool
) -> None:
    """Regression: the error advised replacing the only member, and --force-new-cluster failed with the same error."""
    if harm is overwritten:  # The damaged record needs a later batch after it.
        node.start()
        wait_until("healthy member", node.healthy)
        put(node, b"in the ring", b"2")
        put(node, b"behind", b"1")
        put(node, b"behind", b"2")
        node.kill()
    harm(node)
    ring = ring_file(node) if is_kept else None
    content = ring.read_bytes() if ring is not None else b""
    for _ in range(2):
        refused(node, code, "up to entry" if code == EXIT_ABSENT else "only voter", FLAG)
        assert "replace this member" not in node.log_text().splitlines()[-1]
    result = run(node, FLAG)
    assert result.returncode == EXIT_USAGE, result.stderr
    assert "What may be lost" in result.stdout and "only in its log buffer" in result.stdout
    assert "other members" not in result.stdout, "the cluster has no other members"
    found = re.search(f"{ACCEPT}=([0-9a-f]+)", result.stderr)
    assert found is not None, result.stderr
    assert ring is None or ring.read_bytes() == content, "nothing was changed"
    arguments = node.arguments
    node.arguments = [*arguments, FLAG, found[0]]
    node.start()
    wait_until("healthy new cluster", node.healthy)
    assert get(node, b"drained") == b"1"
    cluster, ids = members(node)
    assert f"{cluster:x}" != found[1] and len(ids) == 1
    if ring is not None:
        assert ring.with_name(ring.name + ".damaged").read_bytes() == content
    put(node, b"drained", b"2")
    node.kill()
    node.arguments = arguments
    node.start()
    wait_until("healthy without the flags", node.healthy)
    assert get(node, b"drained") == b"2"
    assert members(node) == (cluster, ids)
