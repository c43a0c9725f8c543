"""Writes a member's log and database without a process, so that a test decides what each of them holds."""

from __future__ import annotations

from pathlib import Path

from raftkv_node.adr import records
from raftkv_node.adr.environment import Environment, Medium
from raftkv_node.adr.level import Level
from raftkv_node.pb.rpc_pb2 import PutRequest
from raftkv_node.raft.configuration import Configuration
from raftkv_node.salvage.procedure import salvage
from raftkv_node.salvage.report import Kind, Report
from raftkv_node.store import commands

from tests.support.adr.harness import MEMBER, Machine, Member, append_durably
from tests.support.salvage.oracle import keys_of
from tests.support.store.driver import TERM, Driver, Request, batch_of
from tests.support.store.page_faults import replace_bytes


def put(key: bytes, value: bytes, lease: int = 0) -> PutRequest:
    return PutRequest(key=key, value=value, lease=lease)


class MemberFiles:
    """The files of one member. `store` and `append` write them, and `kill` closes them."""

    def __init__(
        self, root: Path, *, ring: bool = False, voters: int = 1, checksums: bool = True, medium: Medium | None = None
    ) -> None:
        self.member = Member(root, Machine(), ring).make()
        self.log, _ = self.member.open(
            environment=Environment(), minimum_durability=Level.PROCESS, adr_size_bytes=1 << 20, adr_medium=medium
        )
        ids = frozenset(range(MEMBER, MEMBER + voters))
        configuration = Configuration(voters=ids, members=dict.fromkeys(ids, b""))
        append_durably(self.log, [records.configuration(0, 0, configuration.encode())])
        self.driver = Driver(self.member.data / "backend")
        self.database, self.output = self.driver.path / "data.mdb", root / "salvaged.db"
        self.report = Report()
        if checksums:
            self.driver.store.backend.store_checksums()

    def append(self, *requests: Request, is_committed: bool = True) -> None:
        """Writes one entry to the log, but does not commit it to the database."""
        self.driver.apply(*requests)
        index, batch = self.driver.index, batch_of(*requests)
        entry = records.entry(TERM, index, 0, commands.encode_batch(1, index, batch.kinds, batch.payloads))
        append_durably(self.log, [entry, *[records.hard_state(TERM, MEMBER, index)] * is_committed])

    def store(self, *requests: Request, keep_log: bool = False) -> None:
        """Writes one entry, commits the database, and releases the log."""
        self.append(*requests)
        store = self.driver.store
        store.set_durable_index(store.applied_index)
        while store.background() or store.backend.commit_now():
            pass
        if not keep_log:
            append_durably(self.log, [records.snapshot(TERM, store.applied_index)])

    def kill(self) -> None:
        self.driver.store.close(commit=False)
        self.log.close(clean=False)

    def damage(self, old: bytes, new: bytes = b"", path: Path | None = None) -> None:
        """Replaces every copy of `old`. By default, flips its last bit in the database."""
        assert replace_bytes(path or self.database, old, new or old[:-1] + bytes([old[-1] ^ 1]))

    def salvage(self) -> dict[bytes, bytes]:
        """Returns the keys and values of the salvaged snapshot."""
        self.report = salvage(self.member.data, self.output, accept_data_loss=True)
        return {key: kv.value for key, kv in keys_of(self.output).items()}

    @property
    def losses(self) -> set[tuple[Kind, bytes]]:
        return {(finding.kind, finding.key) for finding in self.report.findings if finding.kind is not Kind.NOTE}
