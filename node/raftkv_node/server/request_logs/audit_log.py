"""The audit log, which writes one JSON object per line for each request that the policy selects.

A request is described when it arrives, and its record is written when the call ends, together with the outcome. A watch
does not end with an outcome, so its record is written immediately. The event loop only queues the lines for a writer
thread (`runtime/output.py`). A record that does not fit into the queue is dropped and counted. Records of key accesses
may fill only half of each queue, so that they cannot displace the record of a login or an administrative change.
Callers without credentials may fill three quarters, so that they cannot displace the record of a user's change.
While authentication is enabled, the records of their failed calls are also limited in rate, so that they cannot make
the rotation delete recent records.
"""

from __future__ import annotations

import json
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol

from raftkv_node import _engine
from raftkv_node.api.errors import STOPPED
from raftkv_node.api.methods import ADMIN_METHODS, BY_NUMBER, Method
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.config.values import LogRotation
from raftkv_node.server.auth.clients import split_client
from raftkv_node.server.fairness.rate_limits import TokenBucket
from raftkv_node.server.metrics.counters import GRPC_CODES
from raftkv_node.server.request_logs.audit_policy import ADMINISTRATIVE_METHODS, AuditPolicy, Details
from raftkv_node.server.request_logs.protobuf_heads import Head
from raftkv_node.server.runtime.log import timestamp
from raftkv_node.server.runtime.log_outputs import LogFile
from raftkv_node.server.runtime.output import Output, drain_at_exit
from raftkv_node.server.services.auth_gate import CLIENT

MAX_QUEUED_BYTES: Final = 8 << 20
"""Maximum size of the records that wait for the writer thread."""
MAX_PENDING_BYTES: Final = 16 << 20
"""Maximum size of the records whose calls are in progress."""
MAX_PENDING_BYTES_OF_USER: Final = MAX_PENDING_BYTES * 3 // 8
"""The part of that size for one user's key accesses. A Lock call keeps its record for as long as it waits."""
MAX_CHUNK_BYTES: Final = 64 << 10
"""Size at which the lines of a turn are passed to the writer thread, before the turn ends."""
ANONYMOUS_BYTES_PER_SECOND: Final = 512
"""Rate at which failed calls without credentials are recorded. At this rate, 100 MiB of records take two days."""
ANONYMOUS_BURST_BYTES: Final = 256 << 10
"""Size of such records that may be written at once, which is about 1,000 failed logins."""
_PENDING_OVERHEAD_BYTES: Final = 512
_UNTIL_CANCELLED: Final = (Method.WATCH, Method.OBSERVE)

# Field numbers in rpc.proto.
_HEADER, _REVISION, _SUCCEEDED = 1, 3, 2

_encode: Final = json.JSONEncoder(separators=(",", ":")).encode
"""Escapes all control characters and non-ASCII characters, so no name can end a line or forge a field."""


class Callers(Protocol):
    """Identifies the callers of a member."""

    @property
    def auth_enabled(self) -> bool:
        """Whether callers need credentials."""

    def user_of(self, metadata: _engine.Metadata) -> str:
        """Returns the user whose valid credentials a call carries, or an empty string."""

    def when_identified(self, metadata: _engine.Metadata, done: Callable[[str], None]) -> None:
        """Passes the user to `done`. A lagging member first catches up if it does not know the call's token."""

    def has_admin_token(self, metadata: _engine.Metadata) -> bool:
        """Returns whether a call carries the token from `--admin-token-file`."""


@dataclass(slots=True)
class _Record:
    """The record of a request whose outcome is not known yet."""

    method: int
    metadata: _engine.Metadata
    user: str
    admin_token: bool
    unix_time: float
    details: str
    """The policy's details, as the members of a JSON object without its braces."""
    charged_user: str = ""
    """The user whose `MAX_PENDING_BYTES_OF_USER` the record counts toward, if any. `user` may be corrected later."""

    @property
    def size_bytes(self) -> int:
        return len(self.details) + _PENDING_OVERHEAD_BYTES

    def limit_bytes(self, queue_bytes: int) -> int:
        """Returns the size up to which records of this kind may fill a queue."""
        if self.method not in ADMINISTRATIVE_METHODS:
            return queue_bytes // 2
        return queue_bytes if self.user or self.admin_token else queue_bytes * 3 // 4


def open_audit_output(config: NodeConfig) -> Output:
    """Opens the destination of `--audit-log-path`. Raises `OSError` if the file cannot be opened."""
    if config.audit_log_path == "stdout":
        output = Output(sys.stdout.fileno(), MAX_QUEUED_BYTES)
    else:
        rotation = LogRotation(config.audit_log_max_size, config.audit_log_max_backups)
        output = LogFile(Path(config.audit_log_path), rotation, MAX_QUEUED_BYTES, strict_size=True)
    drain_at_exit(output)
    return output


class AuditLog:
    """Matches the arrivals and ends of calls, and writes their records. All methods run on the event loop thread."""

    def __init__(
        self,
        policy: AuditPolicy,
        output: Output,
        member_name: str,
        callers: Callers,
        clock: Callable[[], float] = time.time,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self.policy = policy
        self._output = output
        self._member_name = member_name
        self._callers = callers
        self._clock = clock
        self._monotonic = monotonic
        self._anonymous_bytes = TokenBucket(ANONYMOUS_BYTES_PER_SECOND, ANONYMOUS_BURST_BYTES)
        """The rate limit for the records of failed calls without credentials."""
        self._pending: dict[int, _Record] = {}
        self._pending_bytes = 0
        self._pending_bytes_by_user: Counter[str] = Counter()
        self._streams: dict[int, tuple[int, _engine.Metadata]] = {}
        """The method and metadata of each open stream whose further requests may be recorded."""
        self._lines: list[str] = []
        self._lines_bytes = 0
        self.records = 0
        """Number of records that the policy has selected, including the dropped ones."""
        output.drop_notice = self._drop_notice

    @property
    def dropped_records(self) -> int:
        """Number of records that were dropped because of a full queue, a failed write or the rate limit."""
        return self._output.dropped_lines

    def calls_arrived(
        self, method: int, call_ids: list[int], messages: list[bytes], metadata: list[_engine.Metadata] | None
    ) -> None:
        """Examines the unary calls to one method, before anything can reject them."""
        if method in self.policy.methods:
            for position, details in enumerate(self.policy.describe_all(method, messages)):
                if details is not None:
                    self._hold(call_ids[position], method, metadata[position] if metadata else None, details)

    def stream_event(self, event: tuple[Any, ...]) -> None:
        """Examines an event of the engine for the opening of a stream or a request on it."""
        kind, call_id = event[0], event[1]
        if kind == _engine.EV_STREAM_OPEN and event[2] == Method.SNAPSHOT:
            self._hold(call_id, event[2], event[3], {"request": {}})
        elif kind == _engine.EV_STREAM_OPEN and event[2] in self.policy.methods:
            self._streams[call_id] = (event[2], event[3])
        elif kind == _engine.EV_STREAM_MESSAGE and call_id in self._streams:
            method, metadata = self._streams[call_id]
            details = self.policy.describe(method, event[2])
            if details is None:
                return
            if method in _UNTIL_CANCELLED:
                self._write_without_outcome(self._record(method, metadata, details))
            else:
                del self._streams[call_id]
                self._hold(call_id, method, metadata, details)

    def identified(self, call_ids: Sequence[int], user: str) -> None:
        """Records the user as whom calls are served. A lagging member did not know their token when they arrived."""
        if self._pending:
            for call_id in call_ids:
                record = self._pending.get(call_id)
                if record is not None and not record.admin_token:
                    record.user = user

    def call_ended(self, call_id: int, code: int, message: str, response_head: bytes) -> None:
        """Writes the record of a call, if it has one."""
        self._streams.pop(call_id, None)
        record = self._pending.pop(call_id, None)
        if record is None:
            return
        self._release(record)
        record.user = record.user or self._callers.user_of(record.metadata)
        outcome: Details = {"code": GRPC_CODES[code]}
        if code:
            outcome["error"] = message
        elif response_head and record.method not in ADMIN_METHODS:  # their responses have no header
            response = Head(response_head)
            revision = Head(response.strings.get(_HEADER, b"")).numbers.get(_REVISION)
            if revision:
                outcome["revision"] = revision
            if record.method == Method.TXN:
                outcome["succeeded"] = bool(response.numbers.get(_SUCCEEDED))
        self._write(record, outcome)

    def flush(self) -> None:
        """Passes the collected records of key accesses to the writer thread."""
        if self._lines:
            self._output.offer("".join(self._lines).encode(), MAX_QUEUED_BYTES // 2)
            self._lines, self._lines_bytes = [], 0

    def close(self) -> None:
        """Writes the records of the calls that are still in progress when the member stops."""
        for call_id in list(self._pending):
            self.call_ended(call_id, STOPPED.grpc_code, STOPPED.message, b"")
        self.flush()

    def _record(self, method: int, metadata: _engine.Metadata, details: Details) -> _Record:
        self.records += 1
        user, admin_token = self._callers.user_of(metadata), self._callers.has_admin_token(metadata)
        return _Record(method, metadata, user, admin_token, self._clock(), _encode(details)[1:-1])

    def _reserve(self, record: _Record) -> bool:
        """Counts a record toward `MAX_PENDING_BYTES`. Drops it and returns False if it does not fit."""
        user = "" if record.method in ADMINISTRATIVE_METHODS else record.user
        if (
            self._pending_bytes + record.size_bytes > record.limit_bytes(MAX_PENDING_BYTES)
            or self._pending_bytes_by_user[user] + record.size_bytes > MAX_PENDING_BYTES_OF_USER
        ):
            self._output.count_dropped(1)
            return False
        self._pending_bytes += record.size_bytes
        if user:
            record.charged_user = user
            self._pending_bytes_by_user[user] += record.size_bytes
        return True

    def _release(self, record: _Record) -> None:
        self._pending_bytes -= record.size_bytes
        if user := record.charged_user:
            self._pending_bytes_by_user[user] -= record.size_bytes
            if not self._pending_bytes_by_user[user]:
                del self._pending_bytes_by_user[user]

    def _hold(self, call_id: int, method: int, metadata: _engine.Metadata, details: Details) -> None:
        record = self._record(method, metadata, details)
        if self._reserve(record):
            self._pending[call_id] = record

    def _write_without_outcome(self, record: _Record) -> None:
        if self._reserve(record):
            self._callers.when_identified(record.metadata, partial(self._write_as, record))

    def _write_as(self, record: _Record, user: str) -> None:
        self._release(record)
        record.user = user
        self._write(record, {})

    def _write(self, record: _Record, outcome: Details) -> None:
        address, certificate = split_client(record.metadata[CLIENT] if record.metadata else None)
        fields: Details = {
            "time": timestamp(record.unix_time),
            "event": "audit",
            "member": self._member_name,
            "method": BY_NUMBER[record.method].rpc,
            "user": record.user,
            "address": address,
        }
        if certificate:
            fields["certificate"] = certificate
        if record.admin_token:
            fields["admin_token"] = True
        line = f"{_encode(fields | outcome)[:-1]},{record.details}}}\n"
        is_anonymous = not (record.user or record.admin_token) and outcome.get("code") != GRPC_CODES[0]
        is_limited = is_anonymous and self._callers.auth_enabled
        if is_limited and not self._anonymous_bytes.take_all(len(line), self._monotonic()):
            self._output.count_dropped(1)
            return
        if record.method in ADMINISTRATIVE_METHODS:
            self.flush()
            self._output.offer(line.encode(), record.limit_bytes(MAX_QUEUED_BYTES))
            return
        self._lines.append(line)
        self._lines_bytes += len(line)
        if self._lines_bytes >= MAX_CHUNK_BYTES:
            self.flush()

    def _drop_notice(self, records: int) -> str:
        """Returns the line that marks a gap in the log. Runs on the writer thread."""
        now = timestamp(self._clock())
        return _encode({"time": now, "event": "audit records dropped", "member": self._member_name, "records": records})
