"""The standalone runbooks work on real members, with the commands and the output that the pages print."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from raftkv_node.adr.errors import EXIT_CORRUPT

from tests.support import procedures
from tests.support.machine import free_ports
from tests.support.polling import wait_until
from tests.support.procedures import Procedure
from tests.support.server.processes import RAFTKV, Cluster, NodeProcess, cluster
from tests.support.store.divergence import diverge
from tests.support.store.page_faults import replace_bytes

pytestmark = pytest.mark.long

_CLUSTER_ID = "7f61fa92f11d59b0"


class Terminal:
    """Runs commands against a cluster, and compares their output with a page."""

    def __init__(self, running: Cluster, directory: Path) -> None:
        self.cluster, self.directory = running, directory
        self.procedure: Procedure | None = None
        self.values = {f"{member.name}:2379": member.endpoint for member in running.members}
        """The actual value of each address, path and ID in the examples."""

    def fill(self, text: str) -> str:
        return re.sub("|".join(map(re.escape, self.values)), lambda found: self.values[found[0]], text)

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        path = f"{Path(RAFTKV).parent}{os.pathsep}{os.environ['PATH']}"
        return subprocess.run(
            ["bash", "-o", "pipefail", "-c", self.fill(command)],
            cwd=self.directory,
            env={**os.environ, "PATH": path},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=60,
            check=False,
        )

    def run(self, command: str, code: int = 0) -> str:
        done = self.attempt(command)
        assert done.returncode == code, done.stdout
        self.compare(command, done.stdout)
        return done.stdout

    def compare(self, command: str, output: str) -> None:
        if self.procedure:
            self.procedure.check_output(command, output, self.fill)

    def etcdctl(self, arguments: str, member: str = "n1") -> str:
        return self.run(f"etcdctl --endpoints {member}:2379 {arguments}").strip()

    def start(self, member: NodeProcess, command: str) -> None:
        """Starts a member. In `command`, three dots stand for its usual flags."""
        usual = member.arguments
        member.arguments = [*usual, *shlex.split(self.fill(command).partition("...")[2])]
        member.start()
        member.arguments = usual


def _find(pattern: str, text: str) -> str:
    return re.findall(pattern, text)[-1]


def _database(member: NodeProcess) -> Path:
    return member.data_dir / "backend" / "data.mdb"


@pytest.fixture
def terminal(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Terminal]:
    size, mode = getattr(request, "param", (3, "disk"))
    with cluster(tmp_path, size, mode) as running:
        made = Terminal(running, tmp_path)
        made.etcdctl("put /config/limit first-value")
        running.wait_healthy()
        yield made


def test_discarding_a_value_that_every_member_has_lost_unblocks_the_repair(terminal: Terminal) -> None:
    terminal.procedure = procedures.UNBLOCK_REPAIR
    get, put, revision, compact, back_up = procedures.UNBLOCK_REPAIR.steps()
    members = terminal.cluster.members
    # A member would repair a cached value from its memory. These values evict it.
    terminal.etcdctl("put /config/limit lost-value$(printf %02000d 0)")
    for number in range(9):
        terminal.etcdctl(f"put large/{number} < <(printf %01048576d 0)")
    for name in ("next-commit", "last-commit"):
        terminal.etcdctl(f"role add {name}")
        wait_until("commit", lambda name=name: all(name.encode() in _database(one).read_bytes() for one in members))
    assert all(replace_bytes(_database(member), b"lost-value", b"lost-vague") for member in members)

    terminal.run(get, 1)
    wait_until("report", lambda: "cannot repair the database yet" in members[0].log_text())
    assert "/config/limit" in members[0].log_text()
    terminal.run(put)
    terminal.compare(compact, terminal.run(f"{revision}; {compact}"))
    wait_until("repair", lambda: "repaired the database" in members[0].log_text())
    terminal.run(back_up)
    assert {terminal.etcdctl("get /config/limit --print-value-only", one.name) for one in members} == {"100"}


def test_a_dispute_ends_with_the_chosen_data(terminal: Terminal) -> None:
    terminal.procedure = procedures.RESOLVE_DISPUTE
    status, save_first, save_second, compare, resolve = procedures.RESOLVE_DISPUTE.steps()
    members = terminal.cluster.members
    members[0].stop()
    diverge(members[0].data_dir / "backend")
    members[0].start()
    terminal.cluster.wait_healthy()
    wait_until("dispute", lambda: all("the members' digests differ" in member.log_text() for member in members))

    terminal.values["5d1c09be"] = _find(r"Dispute (\w+)", terminal.run(status))
    terminal.run(save_first)
    terminal.run(save_second)
    assert "bug" in terminal.run(compare)
    terminal.run(resolve)
    wait_until("end", lambda: all("the dispute has ended" in member.log_text() for member in members[1:]))
    terminal.cluster.wait_healthy()
    assert terminal.etcdctl("get '' --prefix --keys-only") == "/config/limit"


@pytest.mark.parametrize("terminal", [(1, "disk")], indirect=True)
def test_a_salvaged_snapshot_restores_the_newest_intact_value(terminal: Terminal) -> None:
    terminal.procedure = procedures.SALVAGE_STANDALONE
    report, accept = procedures.SALVAGE_STANDALONE.steps()
    (member,) = terminal.cluster.members
    terminal.etcdctl("put /config/limit lost-value")
    terminal.etcdctl("put /other intact")
    member.stop()
    for file in (_database(member), *(member.data_dir / "wal").iterdir()):
        replace_bytes(file, b"lost-value", b"lost-vague")
    terminal.values |= {"/var/lib/raftkv": "n1/data", "/mnt/rescue/": ""}

    terminal.run(report, EXIT_CORRUPT)
    terminal.run(accept)
    flags = f"--name=n1 --initial-cluster=n1={member.peer_url} --initial-advertise-peer-urls={member.peer_url}"
    terminal.run(f"mv n1/data damaged && raftkv snapshot restore salvaged.db --data-dir=n1/data {flags}")
    terminal.cluster.start()
    assert terminal.etcdctl("get / --prefix --print-value-only").split() == ["first-value", "intact"]


@pytest.mark.parametrize("terminal", [(3, "adr")], indirect=True)
def test_a_lost_member_is_replaced(terminal: Terminal) -> None:
    terminal.procedure = procedures.REPLACE_STANDALONE
    show, remove, move_data, move_buffer, add, start, promote, check = procedures.REPLACE_STANDALONE.steps()
    lost = terminal.cluster.members[2]
    lost.kill()
    terminal.cluster.wait_healthy()
    buffers = shlex.quote(lost.arguments[lost.arguments.index("--adr-path") + 1])
    terminal.values |= {"mv n3 ": "mv n3/data ", "/mnt/pmem0/raftkv": buffers, "http://n3:2380": lost.peer_url}

    terminal.values["4e95e8bf5c055843"] = _find(r"(\w+), started, n3", terminal.run(show))
    terminal.values[_CLUSTER_ID] = _find(r"cluster +(\w+)", terminal.run(remove)).zfill(16)
    terminal.run(move_data)
    terminal.run(move_buffer)
    terminal.values["e47a2c1083d0c231"] = _find(r"Member +(\w+) added", terminal.run(add))
    terminal.start(lost, start)
    wait_until("promotion", lambda: terminal.attempt(promote).returncode == 0)
    terminal.cluster.wait_healthy()
    # --cluster omits a member until it has published its client URL.
    wait_until("client URL", lambda: lost.endpoint in terminal.attempt(show).stdout)
    assert terminal.run(check).count("is healthy") == 3
    assert "first-value" in terminal.etcdctl("get /config/limit --consistency=s", "n3")


def test_a_member_moves_to_another_peer_address(terminal: Terminal) -> None:
    update, start = procedures.MOVE_ADDRESS.steps()
    moved = terminal.cluster.members[2]
    terminal.values["4e95e8bf5c055843"] = _find(r"(\w+), started, n3", terminal.etcdctl("member list"))
    moved.stop()
    terminal.cluster.wait_healthy()
    (port,) = free_ports(1)
    url = terminal.values["http://10.0.1.3:2380"] = f"http://127.0.0.1:{port}"

    terminal.run(update)
    terminal.start(moved, start)
    terminal.cluster.wait_healthy()
    socket.create_connection(("127.0.0.1", port)).close()
    assert url in terminal.etcdctl("member list")
    assert "first-value" in terminal.etcdctl("put /config/limit next --prev-kv", "n3")


def test_the_newest_of_the_restored_disks_keeps_its_writes_and_reuses_no_revision(terminal: Terminal) -> None:
    terminal.procedure = procedures.FORCE_NEW_CLUSTER
    _, verify, preview, force, _ = procedures.FORCE_NEW_CLUSTER.steps()
    members = terminal.cluster.members
    for member in members:
        terminal.etcdctl(f"put /config/limit before-{member.name}", member.name)
        member.process.send_signal(signal.SIGSTOP)
        shutil.copytree(member.data_dir, terminal.directory / f"disk-{member.name}")
        member.process.send_signal(signal.SIGCONT)
    lost = json.loads(terminal.etcdctl("put /config/limit lost -w json"))["header"]["revision"]
    positions = {}
    for member in members:
        member.kill()
        shutil.rmtree(member.data_dir)
        (terminal.directory / f"disk-{member.name}").rename(member.data_dir)
        terminal.values["/var/lib/raftkv"] = str(member.data_dir)
        last_index, term = _find(r"to (\d+) \(term (\d+)\)", terminal.run(verify))
        positions[member.name] = int(term), int(last_index)

    newest = max(members, key=lambda member: positions[member.name])
    terminal.start(newest, preview)
    assert newest.wait() != 0
    terminal.values[_CLUSTER_ID] = _find(r"accept-loss[= ](\w+)", newest.log_text())
    terminal.start(newest, force)
    wait_until("the new cluster", newest.healthy)
    assert "before-n3" in terminal.etcdctl("put /config/limit next --prev-kv", newest.name)
    resumed = terminal.attempt(f"etcdctl --endpoints {newest.endpoint} watch /config/limit --rev={lost + 1}")
    assert "required revision has been compacted" in resumed.stdout


def test_a_new_cluster_is_forced_from_the_only_survivor(terminal: Terminal) -> None:
    terminal.procedure = procedures.FORCE_NEW_CLUSTER
    copy, verify, preview, force, check = procedures.FORCE_NEW_CLUSTER.steps()
    survivor, *lost = terminal.cluster.members
    for member in lost:
        member.kill()
    survivor.stop()
    terminal.values |= {"/var/lib/raftkv": "n1/data", "/mnt/rescue/": "copy-of-"}

    terminal.run(copy)
    terminal.run(verify)
    terminal.start(survivor, preview)
    assert survivor.wait() != 0
    terminal.compare(preview, survivor.log_text())
    terminal.values[_CLUSTER_ID] = _find(r"accept-loss[= ](\w+)", survivor.log_text())
    terminal.start(survivor, force)
    terminal.cluster.wait_healthy()
    terminal.run(check)
    survivor.stop()
    survivor.start()
    terminal.cluster.wait_healthy()
    assert len(json.loads(terminal.etcdctl("member list -w json"))["members"]) == 1
    assert "first-value" in terminal.etcdctl("put /config/limit next --prev-kv")
