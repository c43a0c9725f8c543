"""Lets an archiver continue in a bucket whose retention lock forbids overwrites and deletions."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from time import monotonic, time_ns
from typing import Final

from raftkv_node.backup.storage.storage import Denied, Storage

RECHECK_SECONDS: Final = 86400.0
"""How long a detected lock is assumed to last. Each detection leaves a small file until the lock expires."""
_PROBES: Final = "lock-probe/"


class BucketLock:
    """Distinguishes a lock from revoked credentials, which many stores report alike, by creating a new file."""

    def __init__(self, storage: Storage, log: Callable[[str], None]) -> None:
        self._storage, self._log = storage, log
        self._locked_until = 0.0

    @contextmanager
    def tolerated(self) -> Iterator[None]:
        """Suppresses the denial of an overwrite or a deletion, provided that the storage still accepts new files."""
        try:
            yield
        except Denied:
            if monotonic() < self._locked_until:
                return
            self._storage.put_bytes(f"{_PROBES}{time_ns()}.json", b"{}")
            self._locked_until = monotonic() + RECHECK_SECONDS
            self._log(
                f"{self._storage.place} accepts new files, but a retention lock or a policy forbids replacing or "
                "deleting them. Archiving continues. See Locked buckets in docs/reference/storage.md"
            )
            with suppress(Denied):
                for probe in self._storage.list(_PROBES):
                    self._storage.delete(probe.name)
