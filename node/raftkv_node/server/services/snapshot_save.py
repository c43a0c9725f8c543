"""Maintenance.Snapshot: streams this member's data in etcd's snapshot file format.

A separate process converts the backend (`raftkv_node.backup.snapshot_process`). It runs at a lower priority than the
member and does not compete for its GIL. The member waits until the backend has committed the requested state, and then
passes the process's output on as fast as the client reads it. Nothing is written to the member's disk.

The process holds a read transaction until the client has nearly all data. The backend cannot reuse pages meanwhile, so
its file grows with every commit. A download is cancelled if its client stalls, or before the file runs out of space.
"""

from __future__ import annotations

import fcntl
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from time import monotonic, sleep
from typing import Final

import lmdb

from raftkv_node.adr.directory_guard import leads_to
from raftkv_node.adr.errors import EXIT_CORRUPT
from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.conditions import Ability
from raftkv_node.server.runtime.faults import contain
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.workers import Job, Workers
from raftkv_node.server.streams.multi_step_calls import Cancel, MultiStepCalls, Resume, ServerStream, Steps, no_cleanup
from raftkv_node.server.streams.watches import STREAM_QUEUE_HIGH_BYTES
from raftkv_node.store.backend.damage import Damage
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.backend.defragment import LOCK_FILE
from raftkv_node.store.backend.install import BACKEND
from raftkv_node.store.backend.schema import DATA_FILE
from raftkv_node.store.backend.scrub import scrub_step
from raftkv_node.store.backend.snapshot import max_backend_bytes
from raftkv_node.store.errors import RESOURCE_EXHAUSTED, TOO_MANY_REQUESTS, UNAVAILABLE, EtcdError, StoreDamaged
from raftkv_node.store.verify import CRASH_SIGNALS

DIRECTORY: Final = "saving"
"""Subdirectory of the data directory in which release 0.2.0 built snapshot files. It is deleted at startup."""
BUILDER_MODULE: Final = "raftkv_node.backup.snapshot_process"
MAX_SNAPSHOTS: Final = 2
"""Maximum number of concurrent Snapshot calls."""
BLOB_BYTES: Final = 32 << 10
"""Size of the blob in each response message, as in etcd."""
CHUNK_BYTES: Final = 8 * BLOB_BYTES
"""Amount of the snapshot that one job reads and sends."""
DIGEST_BYTES: Final = 32
STORAGE_VERSION: Final = "3.5.0"
"""The oldest etcd version that can open the file. All later versions can open it too."""
PIPE_BYTES: Final = 1 << 20
"""Capacity of the pipe from the subprocess, which lets it work while the member sends."""
STALL_SECONDS: Final = 30.0
"""A client that reads nothing for this long is disconnected if another client was rejected for lack of a slot."""
MAX_STALL_SECONDS: Final = 300.0
"""A client that reads nothing for this long is always disconnected."""
CLIENT_STALLED: Final = EtcdError(
    UNAVAILABLE, f"raftkv: the snapshot was cancelled because the client read nothing for {MAX_STALL_SECONDS:.0f} s"
)
OUT_OF_SPACE: Final = EtcdError(
    RESOURCE_EXHAUSTED,
    "raftkv: the snapshot was cancelled because the database grew too much during the download; "
    "download it faster, or enlarge the member's disk and quota",
)
TOO_MANY_SNAPSHOTS: Final = EtcdError(
    RESOURCE_EXHAUSTED, f"raftkv: this member is already sending {MAX_SNAPSHOTS} snapshots; retry later"
)

Poll = Callable[[], bytes | EtcdError | None]
"""Polls for a condition. Returns its result, or None if it is not met yet."""


class SnapshotService:
    """Handles Maintenance.Snapshot streams. Runs on the event loop thread."""

    def __init__(self, data_dir: Path, member: Member, calls: MultiStepCalls, workers: Workers, logger: Logger) -> None:
        self._backend = data_dir / BACKEND
        self._member = member
        self._calls = calls
        self._workers = workers
        self._logger = logger
        self._running: dict[int, _Builder] = {}
        """The running calls, by call ID."""
        self._rejected_at = -STALL_SECONDS
        """Time at which a client was last rejected because `MAX_SNAPSHOTS` calls were running."""
        self._polls: list[tuple[Poll, Resume]] = []
        shutil.rmtree(data_dir / DIRECTORY, ignore_errors=True)

    def tick(self) -> None:
        """Cancels the calls that endanger the backend, and resumes the calls whose condition is met."""
        for call_id, builder in list(self._running.items()):
            if self._member.store.db_size_bytes > builder.max_backend_bytes:
                self._logger.warn("cancelled a snapshot because the database grew too much during the download")
                self._calls.end(call_id, OUT_OF_SPACE)
        polls, self._polls = self._polls, []
        for poll, resume in polls:
            result = poll()
            if result is None:
                self._polls.append((poll, resume))
            else:
                resume(result)

    def open(self, stream: ServerStream, needs_leader: bool, authorize: Callable[[], EtcdError | None]) -> None:
        """Starts to serve a Snapshot stream that a client has opened.

        The empty request may arrive much later, so `authorize` is called then to check the user again.
        """
        self._calls.begin(stream, self._save(stream, authorize), may_wait=True, needs_leader=needs_leader)

    def _save(self, stream: ServerStream, authorize: Callable[[], EtcdError | None]) -> Steps[bytes]:
        yield stream.request
        if len(self._running) >= MAX_SNAPSHOTS:
            self._rejected_at = monotonic()
            raise TOO_MANY_SNAPSHOTS.fresh()
        try:
            submit = self._workers.start_private()
        except RuntimeError:
            raise TOO_MANY_REQUESTS.fresh() from None
        builder = self._running[stream.call_id] = _Builder(self._backend)
        started_at = monotonic()
        try:
            yield self._wait_for_read_index
            if (denied := authorize()) is not None:
                raise denied
            index = self._member.store.applied_index
            self._member.store.backend.queue.expedite()
            yield partial(self._poll_until, lambda: b"" if self._is_on_disk(index) else None)
            store, is_disputed = self._member.store, not self._member.current_conditions().can(Ability.SUPPLY_DATA)
            yield partial(self._run_job, submit, partial(builder.start, store.backend, is_disputed))
            yield partial(self._run_job, submit, builder.read_size)
            size = builder.size
            offset = 0
            while offset < size:
                stream.was_drained = False
                queued = int.from_bytes(
                    (yield partial(self._run_job, submit, partial(self._send, stream, builder, offset))), "big"
                )
                offset += CHUNK_BYTES
                if queued >= STREAM_QUEUE_HIGH_BYTES and not stream.was_drained:
                    yield partial(self._wait_for_client, stream)
            self._logger.info(
                "sent a snapshot to a client", bytes=size, index=index, seconds=round(monotonic() - started_at, 3)
            )
            return b""
        finally:
            del self._running[stream.call_id]
            builder.kill()  # This ends a job that waits for the subprocess.
            submit(partial(self._clean_up, builder))
            submit(None)

    def _is_on_disk(self, index: int) -> bool:
        """Returns whether the subprocess would find `index`. It would report an older file as damaged (D24)."""
        if self._member.log.is_paused:  # Later entries cannot be committed until the log's files are back (D32).
            index = min(index, self._member.raft.durable_index)
        return self._member.store.committed_index >= index and not self._member.snapshot_receiver.renaming

    def _clean_up(self, builder: _Builder) -> None:
        builder.close()
        with suppress(lmdb.Error):  # the backend is already closed
            # A killed process leaves a stale entry in LMDB's reader table, which prevents pages from being reused.
            self._member.store.backend.env.reader_check()

    # -- steps --------------------------------------------------------------------------------------------------------

    def _wait_for_read_index(self, resume: Resume) -> Cancel:
        """Step that waits until this member has applied all writes acknowledged so far.

        Without a quorum the step still succeeds, and the member saves the data that it has.
        """
        # Resume through `done`, because a rejected read calls back synchronously, before this step has begun.
        self._member.reads.add(lambda _: self._workers.done.append(partial(resume, b"")), monotonic())
        return no_cleanup

    def _wait_for_client(self, stream: ServerStream, resume: Resume) -> Cancel:
        """Step that waits until the client has read most of the data that was sent.

        The step fails if the client is stalled for long, or while another client needs its slot.
        """
        started_at, has_capacity = monotonic(), []

        def drained(result: bytes | EtcdError) -> None:
            has_capacity.append(True)
            resume(result)

        def poll() -> bytes | EtcdError | None:
            if has_capacity:
                return b""  # the step has already resumed, so this only ends the polling
            now = monotonic()
            if now - started_at >= MAX_STALL_SECONDS:
                return CLIENT_STALLED
            slot_needed = now - self._rejected_at < STALL_SECONDS
            return TOO_MANY_REQUESTS if slot_needed and now - started_at >= STALL_SECONDS else None

        stream.capacity(drained)
        return self._poll_until(poll, resume)

    def _poll_until(self, poll: Poll, resume: Resume) -> Cancel:
        entry = (poll, resume)
        self._polls.append(entry)

        def cancel() -> None:
            if entry in self._polls:
                self._polls.remove(entry)

        return cancel

    def _run_job(self, submit: Callable[[Job], None], job: Callable[[], bytes], resume: Resume) -> Cancel:
        """Step that runs `job` on the call's thread. After a cancellation, killing the subprocess ends the job."""

        def work() -> None:
            result: bytes | EtcdError
            try:
                result = job()
            except EtcdError as error:
                result = error
            except OSError as error:
                result = EtcdError(UNAVAILABLE, f"raftkv: cannot create the snapshot: {error}")
            except Exception as fault:
                result = contain(self._workers, Method.SNAPSHOT, fault)
            self._workers.done.append(partial(resume, result))

        submit(work)
        return no_cleanup

    def _send(self, stream: ServerStream, builder: _Builder, offset: int) -> bytes:
        """Sends the next blobs of the file. Runs on the call's thread.

        Returns the number of bytes then queued on the stream, as an 8-byte big-endian integer.
        """
        chunk = builder.read(min(CHUNK_BYTES, builder.size - offset))
        # The digest is sent last, as a separate blob.
        database_bytes = max(builder.size - DIGEST_BYTES - offset, 0)
        starts = [
            *range(0, min(len(chunk), database_bytes), BLOB_BYTES),
            *([database_bytes] if database_bytes < len(chunk) else []),
        ]
        messages = []
        for start, end in zip(starts, [*starts[1:], len(chunk)], strict=True):
            remaining = max(builder.size - DIGEST_BYTES - offset - end, 0)
            blob = rpc_pb2.SnapshotResponse(remaining_bytes=remaining, blob=chunk[start:end], version=STORAGE_VERSION)
            messages.append(blob.SerializeToString())
        return max(stream.send_all(messages), 0).to_bytes(8, "big")


class _Builder:
    """The subprocess that produces a snapshot. All methods except `kill` run on the call's thread."""

    def __init__(self, backend: Path) -> None:
        self._backend = backend
        self.size = 0
        self.max_backend_bytes = sys.maxsize
        """The size to which the backend's file may grow while the subprocess holds its read transaction."""
        self._process: subprocess.Popen[bytes] | None = None
        self._source: Backend | None = None
        self._damage: Damage | None = None
        self._has_checksums = False
        self._is_killed = False
        self._pin: lmdb.Transaction | None = None
        """Keeps the pages of a deleted or moved database from being reused while the subprocess reads them (D32)."""

    def start(self, backend: Backend, is_disputed: bool = False) -> bytes:
        self.max_backend_bytes = max_backend_bytes(backend)
        self._source, self._damage = backend, backend.database.damage
        self._has_checksums = backend.has_checksums
        database, path = backend.database, self._backend
        if not (leads_to(path / DATA_FILE, database.file_status) and (path / LOCK_FILE).exists()):
            self._pin, path = database.env.begin(), database.file.open_path
        inherited = [] if self._pin is None else [database.file.fd]
        command = [sys.executable, "-m", BUILDER_MODULE, str(path), str(backend.committed_index)]
        command += ["disputed"] if is_disputed else []
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, pass_fds=inherited
        )
        self._process = process
        assert process.stdout is not None
        with suppress(OSError):  # The kernel limits each user's pipes. The default size is only slower.
            fcntl.fcntl(process.stdout, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
        return b""

    def read_size(self) -> bytes:
        """Waits until the subprocess has read all data once, and records the snapshot's size."""
        assert self._process is not None and self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line.rstrip().isdigit():
            raise self._failure()
        if not self._has_checksums:  # The checksums are only in this process, so the subprocess has verified nothing.
            self._find_damage()
            if self._damage is not None and self._damage.error is not None:
                raise EtcdError(UNAVAILABLE, f"raftkv: cannot create the snapshot: {self._damage.error}")
        self.size = int(line)
        return b""

    def _find_damage(self) -> None:
        """Verifies the backend in this process, until the call is cancelled. The backend records the findings."""
        assert self._source is not None
        position: bytes | None = b""
        while position is not None and not self._is_killed:
            began = monotonic()
            try:
                position, _ = scrub_step(self._source, position)
            except lmdb.Error as error:  # For example, the backend is already closed.
                raise EtcdError(UNAVAILABLE, f"raftkv: cannot create the snapshot: {error}") from error
            sleep(monotonic() - began)  # The event loop needs the GIL for its clients.

    def read(self, size_bytes: int) -> bytes:
        """Returns the next bytes of the snapshot. Raises `EtcdError` with the reason if the subprocess has failed."""
        assert self._process is not None and self._process.stdout is not None
        data = self._process.stdout.read(size_bytes)
        if len(data) < size_bytes:
            raise self._failure()
        return data

    def _failure(self) -> EtcdError:
        assert self._process is not None and self._process.stdout is not None and self._process.stderr is not None
        self._process.stdout.close()  # A process that is still writing would otherwise never exit.
        lines = self._process.stderr.read().decode(errors="replace").strip().splitlines()
        reason = lines[-1] if lines else f"its process exited with code {self._process.wait()}"
        if self._process.wait() == EXIT_CORRUPT and self._damage is not None and self._pin is None:
            self._damage.report(StoreDamaged(reason))
        elif -self._process.wait() in CRASH_SIGNALS:
            self._find_damage()  # A crash is no evidence (D24), but backups must not fail until a scrub.
        return EtcdError(UNAVAILABLE, f"raftkv: cannot create the snapshot: {reason}")

    def kill(self) -> None:
        """Kills the subprocess if it is running. Does not wait for it."""
        self._is_killed = True
        if self._process is not None:
            self._process.kill()

    def close(self) -> None:
        """Kills the subprocess, waits for it, and closes its pipes."""
        if self._process is not None:
            with self._process:
                self._process.kill()
        if self._pin is not None:
            self._pin.abort()
