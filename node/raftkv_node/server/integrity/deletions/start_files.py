"""Saves the files that are deleted while a member loads or repairs its database (D32).

No state is in memory yet, so the member keeps each file open and copies it byte by byte.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv_node.adr.errors import Unusable
from raftkv_node.adr.feature_level import LEVEL_FILE
from raftkv_node.adr.log import Log
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.datadir import dispute, identity
from raftkv_node.server.integrity.deletions.file_saver import FileSaver, copy_open_file
from raftkv_node.server.peers import generations
from raftkv_node.server.runtime.log import Logger
from raftkv_node.store.backend.install import BACKEND, COMPLETE
from raftkv_node.store.backend.page_reader import DataFile
from raftkv_node.store.backend.schema import DATA_FILE

SMALL_FILES: Final = (identity.FILE_NAME, LEVEL_FILE, generations.FILE_NAME, dispute.FILE_NAME)


class StartFiles(FileSaver):
    """Holds the files from the opening of the log until `DeletedFiles` takes over."""

    def __init__(self, config: NodeConfig, log: Log, logger: Logger) -> None:
        super().__init__(config, log, logger)
        self._database = config.data_dir / BACKEND / DATA_FILE
        self._held: dict[Path, DataFile] = {}
        self._lost: list[Path] = []
        """The files that the last save could not bring back."""
        self.is_database_loaded = False
        """If true, `DeletedFiles` saves the database, because LMDB would keep writing to the deleted file."""
        self.hold()

    def hold(self) -> None:
        """Opens the files that now have the names. A start or a repair may have replaced some."""
        for path in (*(self._data_dir / name for name in SMALL_FILES), self._database):
            with suppress(OSError):
                self._held[path] = DataFile(path)

    def needs_saving(self) -> bool:
        """Returns whether this process has the last copy of a file. Raises OSError."""
        self.hold()
        self._record(self._find_missing())
        return self._must_save() and self._missing != self._lost

    def require_directory(self) -> None:
        """Raises `Unusable` if the data directory is gone. Only a running member can serve a snapshot."""
        if self.is_directory_gone:
            raise Unusable(f"the data directory {self._data_dir} was deleted, emptied or moved during the start")

    def save(self) -> None:
        """Blocks until the missing files are saved. Nothing may append to the log meanwhile."""
        self._save_blocking(self._save_all, self._find_missing)
        self._lost = self._missing
        if not self._log.missing_files():
            self._log.resume()

    def _find_missing(self) -> list[Path]:
        return [*self._missing_log_files(), *self._unnamed()]

    def _unnamed(self) -> list[Path]:
        # The backend has no name for a moment while a complete snapshot takes its place.
        skips_database = self.is_database_loaded or (self._data_dir / COMPLETE).exists()
        return [path for path in self._held if not (path.exists() or (skips_database and path == self._database))]

    def _save_all(self) -> None:
        if self._log.missing_files():
            self._save_log(0)
        for path in self._unnamed():
            copy_open_file(self._held[path].fd, path)
