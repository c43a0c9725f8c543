"""Options for opening a log."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from raftkv_node.adr.decision_table import Owner
from raftkv_node.adr.environment import Environment, Medium
from raftkv_node.adr.errors import Unusable
from raftkv_node.adr.files import Files
from raftkv_node.adr.level import Level
from raftkv_node.adr.ring_file import SIZE_LIMIT_BYTES
from raftkv_node.adr.segments import ZERO_AHEAD_BYTES

MIB: Final = 1 << 20
RING_SIZE_MINIMUM_BYTES: Final = 4 * MIB
RING_SIZE_MAXIMUM_BYTES: Final = 100 * MIB
#: Earlier releases treat a larger size in a manifest as damage, even after a clean shutdown.
LOCAL_DISK_SIZE_MAXIMUM_BYTES: Final = SIZE_LIMIT_BYTES
#: Subdirectory of the data directory that holds the segments, unless `drain_dir` is set.
SEGMENT_DIRECTORY: Final = "wal"


def is_unrelated(name: str) -> bool:
    """Returns whether an entry of a data directory belongs to the system, such as `.bashrc` or a filer's `.snapshot`.

    A directory with only such entries counts as empty. They are never deleted.
    """
    return name == "lost+found" or name.startswith(".")


@dataclass(frozen=True, slots=True)
class Identity:
    """The member that owns a log. `disk_uuid` is 16 random bytes, generated when the disk was initialized."""

    cluster_id: int
    member_id: int
    number: int
    disk_uuid: bytes
    namespace: str = ""
    cluster_name: str = ""

    @property
    def member(self) -> Owner:
        return Owner(self.cluster_id, self.member_id, self.number, self.disk_uuid)


@dataclass(frozen=True, slots=True)
class LogOptions:
    """The locations, limits and callbacks of a log.

    - `adr_path`: an existing directory for the log buffer. It is never created. None selects disk mode.
    - `adr_medium`: `LOCAL_DISK` or `MEMORY`. If None, the buffer is mapped and its medium is detected.
    - `adr_survives_power_loss`: whether the user declares that the buffer's device keeps its data without power (D12).
    - `adr_restorable`: whether the buffer can be restored together with the disk, and so never proves that the disk is
      the newest (M5).
    - `adr_size_bytes`: the size of the log buffer. In disk mode it limits the data that is waiting to be flushed.
    - `drain_dir`: the directory for segments. Defaults to `wal` in the data directory.
    - `drain_interval_seconds`, `drain_size_bytes`: a drain starts this long after the previous drain, or as soon as
      this much data is waiting.
    - `stalled_after_seconds`: `Log.alarms` reports a stall once a write to disk is overdue by this time.
    - `zero_ahead_bytes`: in disk mode, the amount of zeros written ahead of the last record, so that a flush rarely has
      to extend the file. 0 disables this.
    - `identity_files`: names of files that do not mark the data directory as used.
    - `begun`: whether the caller knows that this log was opened before. An empty directory then means a lost log.
    - `accept_loss`: continue with the data on disk where rows 9 to 11 of the decision table would refuse. Only for a
      member that abandons its ID.
    - `begins_cluster`: whether a new cluster is being bootstrapped. That is refused on a network file system, which is
      unsafe for the memory-mapped database next to the log. A member that already has data there still starts.
    - `committed_index`: returns the index up to which the caller has stored all entries in a synced commit. It is
      called if opening the log would leave less than `spare_bytes` free on the disk. Segments that hold no later entry
      are then deleted first (D14).
    - `check_configuration`: called with the log's last configuration before anything is changed. An exception from it
      aborts opening the log.
    """

    data_dir: Path
    identity: Identity
    adr_path: Path | None = None
    adr_size_bytes: int = 64 * MIB
    adr_medium: Medium | None = None
    adr_survives_power_loss: bool = False
    adr_restorable: bool = False
    drain_dir: Path | None = None
    drain_interval_seconds: float = 0.1
    drain_size_bytes: int = 8 * MIB
    stalled_after_seconds: float = 5.0
    minimum_durability: Level = Level.POWER
    segment_size_bytes: int = 64 * MIB
    zero_ahead_bytes: int = ZERO_AHEAD_BYTES
    recovered_entries_bytes: int = 32 * MIB
    identity_files: frozenset[str] = frozenset({"identity.json"})
    begun: bool = False
    accept_loss: bool = False
    begins_cluster: bool = False
    committed_index: Callable[[], int] | None = None
    check_configuration: Callable[[bytes], None] | None = None
    spare_bytes: int = 32 * MIB
    adr_size_limits_bytes: tuple[int, int] = (RING_SIZE_MINIMUM_BYTES, RING_SIZE_MAXIMUM_BYTES)
    files: Files = field(default_factory=Files)
    environment: Environment = field(default_factory=Environment)

    @property
    def segment_folder(self) -> Path:
        return self.drain_dir if self.drain_dir is not None else self.data_dir / SEGMENT_DIRECTORY

    @property
    def on_local_disk(self) -> bool:
        """Whether there is a log buffer, and it is on a local disk."""
        return self.adr_path is not None and self.adr_medium == Medium.LOCAL_DISK

    def check(self) -> None:
        """Raises `Unusable` if an option is out of range."""
        low, high = self.adr_size_limits_bytes
        if self.adr_medium == Medium.LOCAL_DISK:  # also without `adr_path`, as when a copied disk is opened
            high = LOCAL_DISK_SIZE_MAXIMUM_BYTES
        if not low <= self.adr_size_bytes <= high:
            raise Unusable(f"the log buffer's size is {self.adr_size_bytes} bytes, but must be from {low} to {high}")
        if self.drain_interval_seconds <= 0 or self.drain_size_bytes <= 0 or self.segment_size_bytes <= 0:
            raise Unusable("drain interval, drain size and segment size must be positive")
        if self.zero_ahead_bytes < 0:
            raise Unusable("zero_ahead_bytes must not be negative")
        if self.stalled_after_seconds <= 0:
            raise Unusable("the time after which a drain counts as stalled must be positive")
        if len(self.identity.disk_uuid) != 16:
            raise Unusable("the disk UUID must be 16 bytes long")
