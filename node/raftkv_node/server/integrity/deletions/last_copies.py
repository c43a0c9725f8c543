"""Saves the deleted databases of a member whose event loop has failed (D32).

The files are copied byte by byte, because the failure may have left LMDB or the state in memory unusable.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from raftkv_node.adr.directory_guard import leads_to
from raftkv_node.adr.files import Files
from raftkv_node.adr.held_files import name_taken
from raftkv_node.server.integrity.deletions.file_saver import copy_open_file
from raftkv_node.server.member.member import Member
from raftkv_node.store.backend import install
from raftkv_node.store.backend.database import Backend
from raftkv_node.store.backend.defragment import SwitchFailed
from raftkv_node.store.backend.schema import DATA_FILE


class LastCopies:
    """The member's database, and the snapshot on which its log may already depend."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._data_dir = member.config.data_dir
        self._current = self._data_dir / install.BACKEND / DATA_FILE
        self._snapshot = self._data_dir / install.COMPLETE / DATA_FILE
        self._saved: dict[Backend, os.stat_result] = {}

    def missing(self) -> dict[Path, Backend]:
        """Returns the databases that have no name, by the path at which they are to be saved."""
        receiver = self._member.snapshot_receiver
        backends = {self._snapshot if receiver.renaming else self._current: self._member.store.backend}
        if receiver.prepared is not None and receiver.prepared.store is not None:
            backends[self._snapshot] = receiver.prepared.store.backend
        return {path: backend for path, backend in backends.items() if not self._has_name(backend)}

    def _has_name(self, backend: Backend) -> bool:
        if isinstance(backend.failure, SwitchFailed):
            return self._current.exists()  # The original and its defragmented copy are equally valid.
        status = self._saved.get(backend, backend.database.file_status)
        return leads_to(self._current, status) or leads_to(self._snapshot, status)

    def save(self) -> None:
        """Saves the missing databases, and finishes a snapshot's swap. Requires stopped writers. Raises OSError."""
        files, partial = Files(), self._data_dir / install.PARTIAL
        for path, backend in self.missing().items():
            if path.exists():
                raise name_taken(path)
            if path == self._current:
                self._copy(backend, path)
            else:  # A start requires that the snapshot's directory is either complete or absent.
                shutil.rmtree(partial, ignore_errors=True)
                self._copy(backend, partial / DATA_FILE)
                install.complete(files, self._data_dir)
        if self._member.snapshot_receiver.renaming and self._snapshot.exists():
            install.swap(files, self._data_dir)

    def _copy(self, backend: Backend, path: Path) -> None:
        fd = backend.database.file.fd
        if (volume := backend.reservation.volume) is not None:
            volume.make_room(os.fstat(fd).st_size)
        copy_open_file(fd, path)
        self._saved[backend] = path.stat()
