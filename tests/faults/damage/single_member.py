"""Injects seeded faults into a single member, which has no peer to repair it.

The member must either repair itself and serve every key, or report that it cannot. In that case its files are
salvaged, and a new member serves the snapshot. Each key must be right or be covered by the report. The campaign then
continues from a copy of the undamaged files. A stopped member's files are also salvaged before it can repair them.
"""

from __future__ import annotations

import io
import random
import shutil
import time
from collections import Counter
from collections.abc import Callable
from contextlib import redirect_stdout, suppress
from pathlib import Path
from typing import Any

import grpc
from raftkv_node import cli
from raftkv_node.adr.errors import EXIT_CORRUPT
from raftkv_node.adr.manifest import read_manifest
from raftkv_node.backup.etcd_file import write_snapshot
from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc
from raftkv_node.salvage.procedure import password_path, salvage
from raftkv_node.server.lifecycle.exits import EXIT_FAILED
from raftkv_node.store.verify import CRASH_SIGNALS

from tests.faults.damage.campaign import FLAGS, MAX_RESTARTS_PER_FAULT, RETRYABLE, ForkedMember
from tests.faults.damage.members import INTACT, NEXT_DAY
from tests.faults.damage.workload import EVERYTHING, Workload
from tests.support.polling import wait_until
from tests.support.salvage.oracle import check_salvage, keys_of
from tests.support.server.processes import START_SECONDS, channel, cluster
from tests.support.store import page_faults

LOG_DAMAGE_SHARE = 0.3
"""Share of the faults of a stopped member that also flip a bit in its log."""


class NeedsSalvage(Exception):
    """The member has reported that it cannot repair itself."""


class SingleCampaign:
    """The faults of one member."""

    def __init__(self, member: Any, line: grpc.Channel, seed: int) -> None:
        self._member: ForkedMember = member
        self._line, self._rng = line, random.Random(seed)
        self._restarts = self._log_offset = 0
        self._snapshot = member.folder / "snapshot.db"
        manifest = read_manifest(member.data_dir)
        assert manifest is not None
        self._directories = [Path(path) for path in (member.data_dir, manifest.adr_path) if path]
        self.fault = "no fault"
        self._workload = Workload(self._rng, self._retry)
        self._workload.populate()
        if seed % 5:  # A log that starts at its first entry makes the database redundant, so it is usually dropped.
            member.stop()
            write_snapshot(member.file.parent, self._snapshot)
            self._restore()
        wait_until("stored checksums", lambda: member.file_state() == INTACT)

    def _start(self) -> None:
        self._restarts, self._log_offset = 0, len(self._member.log_text())
        self._member.start()
        wait_until("healthy member", self._member.healthy)

    def _restore(self) -> None:
        member = self._member
        for directory in self._directories:
            shutil.rmtree(directory)
            directory.mkdir(mode=0o700)
        flags = [f"--name={member.name}", f"--data-dir={member.data_dir}"]
        flags.append(f"--initial-cluster={member.name}={member.peer_url}")
        flags.append(f"--initial-advertise-peer-urls={member.peer_url}")
        flags.append("--bump-revision=0")  # The checks expect the snapshot's revision.
        with redirect_stdout(io.StringIO()):
            assert cli.main(["snapshot", "restore", str(self._snapshot), *flags]) == 0
        self._start()

    def _copy_files(self, *, back: bool) -> None:
        for number, directory in enumerate(self._directories):
            saved = self._member.folder / f"undamaged-{number}"
            source, target = (saved, directory) if back else (directory, saved)
            shutil.rmtree(target, ignore_errors=True)
            shutil.copytree(source, target)

    def _supervise(self) -> None:
        member = self._member
        if "cannot repair the database" in member.log_text()[self._log_offset :]:
            raise NeedsSalvage
        if not member.running:
            code, self._restarts = member.wait(), self._restarts + 1
            if code == EXIT_CORRUPT:
                raise NeedsSalvage
            assert code == EXIT_FAILED or -code in CRASH_SIGNALS, f"the member has exited with {code}"
            assert self._restarts <= MAX_RESTARTS_PER_FAULT, "the member is in a crash loop"
            member.start()

    def _retry(self, call: Callable[[grpc.Channel], Any]) -> Any:
        deadline = time.monotonic() + START_SECONDS
        while True:
            self._supervise()
            try:
                return call(self._line)
            except grpc.RpcError as error:
                is_retryable = error.code() in RETRYABLE or error.details().startswith("Stream removed")
                if not is_retryable or time.monotonic() > deadline:
                    raise
            time.sleep(0.05)

    def _inject(self, kind: str, is_running: bool) -> None:
        member, rng = self._member, random.Random(self._rng.random())
        earlier, meta_pages = member.file.read_bytes(), slice(2 * page_faults.PAGE_BYTES)
        self._workload.write()
        wait_until("commit", lambda: member.file.read_bytes()[meta_pages] != earlier[meta_pages])
        self._workload.write()  # A kill leaves this write only in the log.
        if not is_running:
            rng.choice((member.kill, member.stop))()
        with member.suspended():
            self._copy_files(back=False)
            location = page_faults.inject(member.file, kind, rng, earlier)
        self.fault = f"{kind} in {location} of the {'running' if is_running else 'stopped'} member"

    def _salvage(self) -> str:
        for path in (self._snapshot, password_path(self._snapshot)):
            path.unlink(missing_ok=True)
        report = salvage(self._member.data_dir, self._snapshot, accept_data_loss=True)
        return check_salvage(self._snapshot, report, self._workload.history)

    def _salvage_with_damaged_log(self) -> str:
        segment = max((self._member.data_dir / "wal").glob("*.seg"))
        intact = segment.read_bytes()
        data, end = bytearray(intact), len(intact.rstrip(b"\0"))
        data[self._rng.randrange(max(0, end - 5000), end)] ^= 1 << self._rng.randrange(8)
        segment.write_bytes(data)
        outcome = self._salvage()
        segment.write_bytes(intact)
        return outcome

    def _is_repaired(self) -> bool:
        for check in self._workload.checks():
            self._retry(check)
        state = self._member.file_state()
        if state not in (None, INTACT) and self._member.get("/livez")[0]:
            self._member.signal(NEXT_DAY)
            time.sleep(0.3)
        return state == INTACT and self._member.get("/health")[0] == 200

    def _check_restored(self, line: grpc.Channel) -> None:
        token = []
        if (path := password_path(self._snapshot)).exists():
            login = rpc_pb2.AuthenticateRequest(name="root", password=path.read_text().strip())
            token.append(("token", rpc_pb2_grpc.AuthStub(line).Authenticate(login, timeout=START_SECONDS).token))
        served = rpc_pb2_grpc.KVStub(line).Range(rpc_pb2.RangeRequest(**EVERYTHING), START_SECONDS, token)
        assert {kv.key: kv for kv in served.kvs} == keys_of(self._snapshot)

    def run_fault(self, number: int) -> list[str]:
        """Injects a fault and checks its consequences. Returns the names under which it is counted."""
        is_running, counted, self._restarts = bool(number % 2), ["faults", "faults: single member"], 0
        self._inject(page_faults.KINDS[number % len(page_faults.KINDS)], is_running)
        if not is_running:
            counted.append(f"single member, salvaged before a start: {self._salvage()}")
            if self._rng.random() < LOG_DAMAGE_SHARE:
                counted.append(f"single member, salvaged with a damaged log: {self._salvage_with_damaged_log()}")
            self._member.start()
        with suppress(NeedsSalvage):
            wait_until("repair", self._is_repaired)
            return [*counted, "single member, outcome: repaired or without effect"]
        self._member.kill()
        counted.append(f"single member, outcome: salvaged, {self._salvage()}")
        self._restore()
        self._retry(self._check_restored)
        self._member.kill()
        self._copy_files(back=True)
        self._start()
        return counted


def run_single(root: Path, seed: int, faults: int, counts: Counter[str]) -> None:
    """Injects `faults` faults into a new single member. Raises an exception at the first violation."""
    mode = ("disk", "adr")[seed % 2]
    with cluster(root, 1, mode, FLAGS, ForkedMember) as running, channel(running.members[0].endpoint) as line:
        campaign = SingleCampaign(running.members[0], line, seed)
        for number in range(faults):
            try:
                counts.update(campaign.run_fault(number))
            except Exception as error:
                error.add_note(f"seed {seed}, fault {number}: {campaign.fault}. The files are in {root}")
                raise
