"""Notices files that are deleted under a running member, and saves them again (D32).

The log copies its own files. A defragmentation copies the open database to a new file. The other files are written from
memory. Workers do all of this, including the checks, because the volume may be stalled.
After a fatal error, `save_after_failure` saves the files without the event loop.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from raftkv_node.adr.directory_guard import leads_to
from raftkv_node.adr.errors import LogError
from raftkv_node.adr.feature_level import LEVEL_FILE, write_feature_level
from raftkv_node.adr.files import Files, make_directory
from raftkv_node.adr.held_files import name_taken
from raftkv_node.server.datadir import identity
from raftkv_node.server.integrity.damage.online_repair import Defragment, DefragmentCall
from raftkv_node.server.integrity.deletions.file_saver import FileSaver
from raftkv_node.server.integrity.deletions.last_copies import LastCopies
from raftkv_node.server.integrity.steps import Runner, Steps
from raftkv_node.server.member.member import Member
from raftkv_node.server.peers import generations
from raftkv_node.server.runtime.conditions import Condition
from raftkv_node.server.runtime.faults import contain
from raftkv_node.server.runtime.log import Logger
from raftkv_node.store.backend.defragment import LOCK_FILE, NotEnoughSpace, require_space, stable_files
from raftkv_node.store.backend.install import BACKEND
from raftkv_node.store.backend.schema import DATA_FILE

CHECK_SECONDS: Final = 1.0
SAVING_CHECK_SECONDS: Final = 0.1
SEGMENT_CLOSED: Final = (
    "a deleted segment is no longer open, and the database lacks its entries: "
    "if this persists while the other members have a leader, replace this member"
)


class DeletedFiles(FileSaver):
    """Runs on the event loop thread, except for the methods that are passed to `Runner.work`."""

    def __init__(self, member: Member, runner: Runner, logger: Logger, defragment: Defragment) -> None:
        super().__init__(member.config, member.log, logger)
        self._member = member
        self._runner = runner
        self._defragment = defragment
        self._backend_dir = self._data_dir / BACKEND
        self._copy: DefragmentCall | None = None
        self._is_check_requested = self._is_busy = False
        runner.start(self._run())

    def prepare_exit(self) -> None:
        """Starts the check that `may_exit` waits for."""
        self._is_check_requested = True
        self._runner.tick(self._runner.now)

    def may_exit(self) -> bool:
        """Returns whether this process is known to have no file to save."""
        is_checked = not (self._is_check_requested or self._is_busy)
        return is_checked and (self._member.removed_from_cluster or not self._must_save())

    def needs_saving_after_failure(self) -> bool:
        """Returns whether `save_after_failure` must run. The event loop must not run again. Raises OSError."""
        self._record(self._find_unnamed(LastCopies(self._member)))
        return not self._member.removed_from_cluster and self._must_save()

    def _find_unnamed(self, databases: LastCopies) -> list[Path]:
        others = [path for path in self._small_files() if not path.exists()]
        return [*self._missing_log_files(), *databases.missing(), *others]

    def save_after_failure(self) -> None:
        """Blocks until the missing files are saved."""
        member, databases = self._member, LastCopies(self._member)
        member.store.backend.retire()
        self._runner.workers.close()
        self._save_blocking(partial(self._save_all, databases), partial(self._find_unnamed, databases))

    def _save_all(self, databases: LastCopies) -> None:
        member = self._member
        below_index = member.store.committed_index + 1
        if member.log.missing_files():
            self._save_log(0 if member.snapshot_receiver.renaming else below_index)
        for path, write in self._small_files().items():
            if not path.exists():
                write()
        databases.save()
        if member.log.missing_files():  # A snapshot is now in place, so its index counts (D14).
            self._save_log(below_index)

    def _run(self) -> Steps[None]:
        """Runs forever."""
        while True:
            is_saving = self._missing and not (self._error or self.is_directory_gone)
            seconds = SAVING_CHECK_SECONDS if is_saving else CHECK_SECONDS
            yield from self._runner.sleep(seconds, unless=lambda: self._is_check_requested)
            self._is_check_requested, self._is_busy = False, True
            try:
                yield from self._check_and_save()
            except (OSError, LogError) as error:
                if self._missing:  # The log and the backend report a failing disk themselves.
                    self._failed(str(error), self._runner.now)
            except Exception as error:
                if self._missing:
                    raise  # The exit saves the files in another way (`save_after_failure`).
                contain(self._runner.workers, "deleted-files", error)
            self._is_busy = False

    def _check_and_save(self) -> Steps[None]:
        member, work = self._member, self._runner.work
        backend_id, was_renaming = id(member.store.backend), member.snapshot_receiver.renaming
        of_log, of_backend, others = yield from work(self._find_missing)
        if was_renaming or id(member.store.backend) != backend_id:
            of_backend = []  # A snapshot is taking the place of the backend's directory.
        self._record([*of_log, *of_backend, *others])
        member.replica.lacks_files = bool(self._missing)
        member.conditions.report(Condition.DIRECTORY_GONE, self.describe() if self.is_directory_gone else "")
        if of_log:
            member.log.is_paused = True
        elif member.log.is_paused:
            member.log.resume()
        if self.is_directory_gone or not self._have_deletions_stopped(self._runner.now):
            return
        if of_log:
            # The commit index of a snapshot counts only once the snapshot is in place (D14).
            below_index = 0 if member.snapshot_receiver.renaming else member.store.committed_index + 1
            lacks_segment = yield from work(partial(self._save_open_log_files, below_index))
            # A closed segment cannot be copied. It is released once a commit of the backend includes its entries.
            if lacks_segment and below_index > member.store.applied_index:
                self._failed(SEGMENT_CLOSED, self._runner.now)
        for path in others:
            yield from work(self._small_files()[path])
        if of_backend:
            yield from self._save_backend(of_backend)

    def _save_open_log_files(self, below_index: int) -> bool:
        """Returns whether a closed segment is still missing afterwards."""
        self._save_log(below_index)
        return self._log.lacks_closed_segment()

    def _find_missing(self) -> tuple[list[Path], list[Path], list[Path]]:
        """Returns the missing files of the log, those of the backend, and the others."""
        others = [path for path in self._small_files() if not path.exists()]
        if of_backend := self._missing_backend_files():
            with suppress(FileNotFoundError), stable_files(self._backend_dir):  # A defragmentation may be switching.
                of_backend = self._missing_backend_files()
        # The log comes last, so that nothing is saved before the log has checked the data directory.
        return self._missing_log_files(), of_backend, others

    def _missing_backend_files(self) -> list[Path]:
        data, lock = self._backend_dir / DATA_FILE, self._backend_dir / LOCK_FILE
        if not leads_to(data, self._member.store.backend.database.file_status):
            return [data]
        return [] if lock.exists() else [lock]  # Without it, a backup's process would read pages that are being reused.

    def _small_files(self) -> dict[Path, Callable[[], None]]:
        """Returns the other files that must exist, each with the function that writes it."""
        member, directory = self._member, self._data_dir
        files: dict[Path, Callable[[], None]] = {
            directory / identity.FILE_NAME: partial(member.update_identity, lambda same: same)
        }
        if level := member.recorded_feature_level:
            files[directory / LEVEL_FILE] = partial(write_feature_level, Files(), directory, level)
        if member.peer_generations.stored:
            files[directory / generations.FILE_NAME] = member.peer_generations.write_again
        if member.dispute.stored:
            files[member.dispute.path] = member.dispute.write
        return files

    def _save_backend(self, missing: list[Path]) -> Steps[None]:
        copy = self._copy
        if copy is None:
            yield from self._runner.work(partial(self._prepare_directory, missing))
            self._copy = DefragmentCall()
            self._defragment(self._copy, self._runner.now)
        elif copy.failure is not None:
            self._copy = None
            if copy.failure:
                self._failed(copy.failure, self._runner.now)

    def _prepare_directory(self, missing: list[Path]) -> None:
        make_directory(Files(), self._backend_dir)
        if (data := self._backend_dir / DATA_FILE) in missing and data.exists():
            raise name_taken(data)
        backend = self._member.store.backend
        try:
            require_space(Files(), self._backend_dir, backend.size_in_use_bytes, backend.reservation.volume)
        except NotEnoughSpace as error:  # Its advice is a compaction, which this member cannot accept now.
            raise OSError(
                f"no space for a database of {backend.size_in_use_bytes} bytes: free space or enlarge the volume"
            ) from error
