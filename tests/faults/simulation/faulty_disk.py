"""A disk that fails intermittently, and the errors for which a member may exit.

`FailingFiles` injects errors into file operations. After a failed sync, the kernel marks the pages as clean. A later
sync of that file succeeds without writing them, even after a restart of the process (`Inode.after_sync`). Retrying the
sync within the same generation is therefore a violation (D15).

`DiskErrors` records each exception object that was injected into one incarnation of a member. A fatal exception is
accepted only if such an object is among its causes, and docs/internals/durability-rules.md allows the exit:

| phase | error | may the member exit? |
| --- | --- | --- |
| startup or clean shutdown | any | yes, and it restarts |
| draining the log buffer | disk full | no, it continues in degraded mode and raises an alarm |
| | a failed write, rename, unlink or file sync | after three consecutive failed passes |
| | a failed directory sync | yes |
| flushing in disk mode | disk full | no |
| | any other | yes |
| writing a log buffer on a local disk | any | yes |
| recording peers' generations | any | no, it retries |
| installing a snapshot | any | yes |
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from errno import EDQUOT, ENOSPC
from pathlib import Path

from raftkv_node.adr.files import DirectorySyncFailed, SyncFailed
from raftkv_node.adr.ring_file import RING_SUFFIX
from raftkv_node.server.peers import generations as openings

from tests.faults.simulation.checks import Violation
from tests.faults.simulation.disk import MemberDirectory, SimFiles

MAX_FAILED_DRAINS = 3
"""The number of consecutive failed drains after which the member exits."""
NO_SPACE = (ENOSPC, EDQUOT)
RARE = 0.2
"""The failure rate of name and directory operations relative to data operations. Most such errors are fatal."""


class Phase(Enum):
    """The kind of disk activity that a member is performing."""

    START = auto()
    BACKGROUND = auto()
    STOP = auto()
    OTHER = auto()
    """A turn, or a worker's job."""


@dataclass(frozen=True)
class DiskError:
    """An injected error."""

    error: OSError
    what: str
    path: Path
    phase: Phase

    @property
    def is_out_of_space(self) -> bool:
        """Whether the disk was full and no sync failed, so that the file's state is still known."""
        return self.error.errno in NO_SPACE and not isinstance(self.error, SyncFailed)

    @property
    def is_in_generations_file(self) -> bool:
        return self.path.name.startswith(openings.FILE_NAME)

    def __str__(self) -> str:
        return f"{self.what} of {self.path.name} failed with {self.error.errno} ({self.phase.name})"


@dataclass
class DiskErrors:
    """The errors injected into one incarnation of a member."""

    ring: bool
    injected: list[DiskError] = field(default_factory=list)
    phase: Phase = Phase.START
    failed_passes: int = 0
    """Consecutive passes that failed for a reason other than a full disk."""

    def injected_cause(self, error: BaseException | None) -> DiskError | None:
        """Returns the injected error that caused an exception, or None if it had another cause."""
        for cause in causes(error):
            for one in self.injected:
                if one.error is cause:
                    return one
        return None

    def passed(self, error: DiskError | None) -> None:
        """A pass of the drain is over."""
        if error is None:
            self.failed_passes = 0
        elif not error.is_out_of_space:
            self.failed_passes += 1

    def may_exit(self, error: DiskError) -> bool:
        """Whether the member may exit because of this error, according to the table above."""
        if error.phase in (Phase.START, Phase.STOP):
            return True
        if error.path.suffix == RING_SUFFIX:
            return True
        if error.phase is Phase.OTHER:
            return not error.is_in_generations_file
        if isinstance(error.error, DirectorySyncFailed):
            return True
        if error.is_out_of_space:
            return False
        return not self.ring or self.failed_passes >= MAX_FAILED_DRAINS


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """An exception and its chain of causes."""
    while error is not None:
        yield error
        error = error.__cause__


Failing = Callable[[str, Path, float], int]
"""Maps an operation, a path and a relative failure rate to an errno, or to 0 for success."""


class FailingFiles(SimFiles):
    """The log's file operations on a disk that fails intermittently. A later sync does not repair a failed one."""

    def __init__(self, place: MemberDirectory, errors: DiskErrors, fails: Failing, who: int) -> None:
        self._errors, self._fails, self._who = errors, fails, who
        self._paths: dict[int, Path] = {}
        self._poisoned: set[int] = set()
        """Inodes whose sync has failed: what the kernel did with their pages is unknown (fsyncgate)."""
        super().__init__(place)

    def _may_fail(self, what: str, path: Path, kind: type[OSError] = OSError, rare: float = 1.0) -> None:
        number = self._fails(what, path, rare)
        if number:
            error = kind(number, "simulated", str(path))
            self._errors.injected.append(DiskError(error, what, path, self._errors.phase))
            raise error

    def _opened(self, fd: int, path: Path) -> int:
        self._paths[fd] = path
        return super()._opened(fd, path)

    def create(self, path: Path) -> int:
        self._may_fail("create", path)
        return super().create(path)

    def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> None:
        self._may_fail("write", self._paths[fd])
        super().pwrite(fd, data, offset)

    def fsync(self, fd: int) -> None:
        inode = self._open[fd]
        if inode in self._poisoned:
            raise Violation("D15_SYNC_NOT_RETRIED", f"{self._who} syncs a file again whose sync had failed")
        try:
            self._may_fail("sync", self._paths[fd], SyncFailed)
        except SyncFailed:
            self._poisoned.add(inode)
            self._disk.inodes[inode].sync_failed()
            raise
        super().fsync(fd)

    fdatasync = fsync

    def rename(self, source: Path, target: Path) -> None:
        self._may_fail("rename", target, rare=RARE)
        super().rename(source, target)

    def unlink(self, path: Path) -> None:
        self._may_fail("unlink", path, rare=RARE)
        super().unlink(path)

    def sync_folder(self, path: Path) -> None:
        self._may_fail("folder sync", path, DirectorySyncFailed, rare=RARE)
        super().sync_folder(path)
