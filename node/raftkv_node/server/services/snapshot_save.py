"""Maintenance.Snapshot: streams this member's data in etcd's snapshot file format.

A separate process builds the file from the backend directory (`raftkv_node.backup.snapshot_process`). It runs at a
lower priority than the member and does not compete for its GIL. The member only waits until the backend has committed
the requested state, and then sends the finished file as fast as the client reads it. The file is created in the data
directory, so free space is checked first. It is deleted when the call ends. Files that a killed member left behind are
deleted at the next start.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from queue import Full
from time import monotonic
from typing import Final

import lmdb

from raftkv_node.api.methods import Method
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.faults import fault_guard
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.workers import Workers
from raftkv_node.server.streams.multi_step_calls import Cancel, Resume, ServerStream, Steps, no_cleanup
from raftkv_node.server.streams.watches import STREAM_QUEUE_HIGH_BYTES
from raftkv_node.store.backend.install import BACKEND
from raftkv_node.store.errors import RESOURCE_EXHAUSTED, TOO_MANY_REQUESTS, UNAVAILABLE, EtcdError

DIRECTORY: Final = "saving"
"""Subdirectory of the data directory in which snapshot files are built."""
BUILDER_MODULE: Final = "raftkv_node.backup.snapshot_process"
MAX_SNAPSHOTS: Final = 2
"""Maximum number of concurrent Snapshot calls."""
BLOB_BYTES: Final = 32 << 10
"""Size of the blob in each response message, as in etcd."""
CHUNK_BYTES: Final = 8 * BLOB_BYTES
"""Amount of the file that one worker job reads and sends."""
DIGEST_BYTES: Final = 32
STORAGE_VERSION: Final = "3.5.0"
"""The oldest etcd version that can open the file. All later versions can open it too."""
RESERVE_BYTES: Final = 256 << 20
"""Disk space that must stay free for the member itself."""
STALL_SECONDS: Final = 30.0
"""A client that reads nothing for this long is disconnected if another client was rejected for lack of a slot."""
TOO_MANY_SNAPSHOTS: Final = EtcdError(
    RESOURCE_EXHAUSTED, f"raftkv: this member is already sending {MAX_SNAPSHOTS} snapshots; retry later"
)

Poll = Callable[[], bytes | EtcdError | None]
"""Polls for a condition. Returns its result, or None if it is not met yet."""


class SnapshotService:
    """Handles Maintenance.Snapshot streams. Runs on the event loop thread."""

    def __init__(self, data_dir: Path, member: Member, workers: Workers, logger: Logger) -> None:
        self._directory = data_dir / DIRECTORY
        self._backend = data_dir / BACKEND
        self._member = member
        self._workers = workers
        self._logger = logger
        self._last_file_number = 0
        self._running = 0
        self._rejected_at = -STALL_SECONDS
        """Time at which a client was last rejected because `MAX_SNAPSHOTS` calls were running."""
        self._polls: list[tuple[Poll, Resume]] = []
        shutil.rmtree(self._directory, ignore_errors=True)

    def tick(self) -> None:
        """Polls the conditions that calls wait for, and resumes the calls whose condition is met."""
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
        self._member.multi_step_calls.begin(
            stream, self._save(stream, authorize), may_wait=True, needs_leader=needs_leader
        )

    def _save(self, stream: ServerStream, authorize: Callable[[], EtcdError | None]) -> Steps[bytes]:
        yield stream.request
        if self._running >= MAX_SNAPSHOTS:
            self._rejected_at = monotonic()
            raise TOO_MANY_SNAPSHOTS.fresh()
        self._running += 1
        self._last_file_number += 1
        builder = _Builder(self._backend, self._directory / f"{self._last_file_number}.db")
        started_at = monotonic()
        try:
            yield self._wait_for_read_index
            if (denied := authorize()) is not None:
                raise denied
            store = self._member.store
            index = store.applied_index
            yield partial(self._poll_until, lambda: b"" if self._member.store.committed_index >= index else None)
            needed = store.db_size_in_use_bytes * 5 // 4 + RESERVE_BYTES
            yield partial(self._run_on_worker, partial(builder.start, needed))
            yield partial(self._poll_until, builder.poll_exit)
            yield partial(self._run_on_worker, builder.check)
            size = builder.size
            offset = 0
            while offset < size:
                stream.was_drained = False
                queued = int.from_bytes(
                    (yield partial(self._run_on_worker, partial(self._send, stream, builder, offset))), "big"
                )
                offset += CHUNK_BYTES
                if queued >= STREAM_QUEUE_HIGH_BYTES and not stream.was_drained:
                    yield partial(self._wait_for_client, stream)
            self._logger.info(
                "sent a snapshot to a client", bytes=size, index=index, seconds=round(monotonic() - started_at, 3)
            )
            return b""
        finally:
            self._running -= 1
            self._clean_up(builder)

    def _clean_up(self, builder: _Builder) -> None:
        def work() -> None:
            builder.stop()
            with suppress(lmdb.Error):  # the backend is already closed
                # A killed process leaves a stale entry in LMDB's reader table, which prevents pages from being reused.
                self._member.store.backend.env.reader_check()

        try:
            self._workers.submit(work)
        except Full:
            builder.stop()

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

        The step fails if the client is stalled while another client needs its slot.
        """
        started_at, has_capacity = monotonic(), []

        def drained(result: bytes | EtcdError) -> None:
            has_capacity.append(True)
            resume(result)

        def poll() -> bytes | EtcdError | None:
            if has_capacity:
                return b""  # the step has already resumed, so this only ends the polling
            now = monotonic()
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

    def _run_on_worker(self, job: Callable[[], bytes], resume: Resume) -> None:
        """Step that runs `job` on a worker thread. It cannot be cancelled."""

        def work() -> None:
            result: bytes | EtcdError
            try:
                with fault_guard(Method.SNAPSHOT, lambda error: self._workers.done.append(partial(resume, error))):
                    result = job()
            except EtcdError as error:
                result = error
            except OSError as error:
                result = EtcdError(UNAVAILABLE, f"raftkv: cannot create the snapshot: {error}")
            self._workers.done.append(partial(resume, result))

        try:
            self._workers.submit(work)
        except Full:
            raise TOO_MANY_REQUESTS.fresh() from None

    def _send(self, stream: ServerStream, builder: _Builder, offset: int) -> bytes:
        """Sends the next blobs of the file. Runs on a worker thread.

        Returns the number of bytes then queued on the stream, as an 8-byte big-endian integer.
        """
        with builder.path.open("rb") as file:
            file.seek(offset)
            chunk = file.read(min(CHUNK_BYTES, builder.size - offset))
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
    """The subprocess that builds a snapshot file. All methods except `poll_exit` run on worker threads."""

    def __init__(self, backend: Path, path: Path) -> None:
        self._backend = backend
        self.path = path
        self.size = 0
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, needed_bytes: int) -> bytes:
        self.path.parent.mkdir(mode=0o700, exist_ok=True)
        free = shutil.disk_usage(self.path.parent).free
        if free < needed_bytes:
            raise EtcdError(
                RESOURCE_EXHAUSTED,
                f"raftkv: a snapshot needs {needed_bytes} bytes on the member's disk, but only {free} are free",
            )
        command = [sys.executable, "-m", BUILDER_MODULE, str(self._backend), str(self.path)]
        self._process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
        )
        return b""

    def poll_exit(self) -> bytes | None:
        return b"" if self._process is None or self._process.poll() is not None else None

    def check(self) -> bytes:
        """Records the size of the finished file. Raises `EtcdError` with the reason if the subprocess failed."""
        assert self._process is not None and self._process.stderr is not None
        stderr = self._process.stderr.read().decode(errors="replace").strip()
        if self._process.returncode:
            reason = stderr.splitlines()[-1] if stderr else f"its process exited with code {self._process.returncode}"
            raise EtcdError(UNAVAILABLE, f"raftkv: cannot create the snapshot: {reason}")
        self.size = self.path.stat().st_size
        return b""

    def stop(self) -> None:
        """Kills the subprocess if it is running, and deletes the file."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            if self._process.stderr is not None:
                self._process.stderr.close()
        self.path.unlink(missing_ok=True)
