"""What whoever runs the node can repair is no damage: code 70, the file, what is wrong with it, and what to do.

A member that says *corrupt* is replaced. Here nothing is lost: once it is repaired the member goes on.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from raftkv_node.adr import EXIT_UNUSABLE

from tests.support.server.processes import NodeProcess, free_ports, wait_until
from tests.support.server.startup_errors import refused, ring_file, used

STRANGER = 12345
"""A user that is nobody's."""


class Plain(NodeProcess):
    """A member for which owners and modes of files count, also where the tests are run by root."""

    limits: tuple[str, ...] = ()

    def command(self) -> list[str]:
        plain = ["setpriv", "--bounding-set=-dac_override,-dac_read_search,-fowner", "--inh-caps=-all"]
        return [*self.limits, *(plain if os.geteuid() == 0 else []), *super().command()]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Plain]:
    """A member alone that was killed, with something in its ring and on its disk."""
    if os.geteuid() == 0 and shutil.which("setpriv") is None:
        pytest.skip("root may use every file, and there is no setpriv")
    made = Plain("n1", tmp_path / "n1", *free_ports(2))
    ring = tmp_path / "ring"
    ring.mkdir()
    made.arguments = [
        *("--initial-cluster", f"n1={made.peer_url}", "--adr-path", str(ring), "--adr-size", "4Mi"),
        *("--minimum-durability", "process"),
    ]
    used(made)
    assert made.start() is None
    wait_until("healthy member", made.healthy)
    made.kill()
    yield made
    if made.running:
        made.kill()


PLACES = {
    "identity": lambda node: node.data_dir / "identity",
    "manifest": lambda node: node.data_dir / "manifest.json",
    "a segment": lambda node: min((node.data_dir / "wal").iterdir()),
    "the segments' folder": lambda node: node.data_dir / "wal",
    "the backend": lambda node: node.data_dir / "backend" / "data.mdb",
    "the backend's lock": lambda node: node.data_dir / "backend" / "lock.mdb",
    "the backend's folder": lambda node: node.data_dir / "backend",
    "the data folder": lambda node: node.data_dir,
    "the ring": ring_file,
    "the ring's folder": lambda node: ring_file(node).parent,
    "the folder of rings": lambda node: ring_file(node).parents[2],
}


@pytest.mark.parametrize("what", PLACES)
def test_a_permission_error_is_reported_with_the_file_owner_and_is_recoverable(node: Plain, what: str) -> None:
    """As after a start as another user, or a changed fsGroup: on all members at once."""
    path = PLACES[what](node)
    mode, root = path.stat().st_mode & 0o7777, os.geteuid() == 0
    if root:
        os.chown(path, STRANGER, STRANGER)
    path.chmod(0o700 if root and path.is_dir() else 0o600 if root else 0)
    owner = path.stat()
    says = f"{path}: Permission denied", f"{owner.st_uid}:{owner.st_gid}", f"runs as {os.geteuid()}:{os.getegid()}"
    refused(node, EXIT_UNUSABLE, *says)
    path.chmod(mode)
    if root:
        os.chown(path, 0, 0)
    node.start()
    wait_until("healthy member", node.healthy)


def test_an_address_space_limit_is_reported_and_is_recoverable(node: Plain) -> None:
    """`ulimit -v`: the file's address space is reserved at once."""
    node.limits = ("prlimit", f"--as={4 << 30}")
    refused(node, EXIT_UNUSABLE, "backend: Cannot allocate memory", "ulimit -v")
    node.limits = ()
    node.start()
    wait_until("healthy member", node.healthy)
