"""The plan of a revert: an SQLite file with each write, its guard, the value that it replaces, and its status.

A write is marked `SENT` durably before it is sent. After a kill, only such writes have an unknown outcome, and the
key's current value then decides. An undo is a second table in the same file, with the inverse of each `WRITTEN` row.
See docs/formats/revert-plan.md.
"""

from __future__ import annotations

import heapq
import json
import sqlite3
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

APPLICATION_ID: Final = int.from_bytes(b"RKVP")
FORMAT: Final = 1
STAGES: Final = 3
BATCH_KEYS: Final = 2000
BATCH_BYTES: Final = 4 << 20

PENDING, SENT, WRITTEN, REJECTED, CONFLICT = "pending", "sent", "written", "rejected", "conflict"
MATCHED: Final = "matched"
"""Another client has made the same change. An undo leaves it."""
LEASED: Final = "leased"
KEPT: Final = "kept"
"""The key is not in the source, and deletions were not requested."""
EXISTS: Final = "exists"
"""The key differs, and only creations were requested."""
RECREATED, TERMINATING = "recreated", "terminating"
"""The key holds a Kubernetes object that is unsafe to revert."""
UNFINISHED: Final = (PENDING, SENT, REJECTED)


class Write(NamedTuple):
    """The change of one key. A value of None means that the key does not exist."""

    key: bytes
    guard: int
    """The `mod_revision` that the key must have, which is 0 if it must not exist."""
    old: bytes | None
    new: bytes | None
    status: str = PENDING
    written: int = 0
    """The key's `mod_revision` after the write."""
    error: str = ""

    @property
    def action(self) -> str:
        return "delete" if self.new is None else "create" if self.old is None else "update"

    @property
    def stage(self) -> int:
        """Deletions come first and shrinking values second, so that they make room under a quota."""
        return 0 if self.new is None else 1 if self.old is not None and len(self.new) <= len(self.old) else 2


_COLUMNS: Final = ", ".join(Write._fields)
_STATUS: Final = "coalesce((SELECT reason FROM skipped WHERE skipped_key = key), status)"
_CURRENT_COLUMNS: Final = _COLUMNS.replace("status", _STATUS)


@dataclass(frozen=True)
class Header:
    """Identifies the cluster and the request that a plan belongs to."""

    cluster_id: int
    revision: int
    """The cluster's revision at which the guards were read."""
    prefix: str
    """The selected names as `key_text`, one per line."""
    source: str
    request: str
    """The flags that selected the source and the writes, as a JSON list of five values and then the `switches`."""

    @property
    def source_revision(self) -> int:
        """The revision in `source`, which has the form "revision N of NAME"."""
        return int(self.source.split()[1])

    @property
    def switches(self) -> list[str]:
        """The names of further flags that were set, such as ``--exact``."""
        return list(json.loads(self.request)[5:])


class Plan:
    """An open plan file, which is locked against other commands. Changes are durable only after `commit`."""

    def __init__(self, path: Path, header: Header | None = None) -> None:
        """Opens a plan, or creates one with `header`. Raises `ValueError` if the file is not a plan."""
        if header is not None:
            path.touch(0o600, exist_ok=False)
        else:
            _check_format(path)
        self._database = database = sqlite3.connect(path.absolute(), isolation_level=None, timeout=0)
        self._table = "revert"
        database.executescript("PRAGMA locking_mode=EXCLUSIVE; PRAGMA synchronous=FULL; BEGIN EXCLUSIVE")
        if header is not None:
            database.execute(f"PRAGMA application_id={APPLICATION_ID}")
            database.execute(f"PRAGMA user_version={FORMAT}")
            database.execute("CREATE TABLE header AS SELECT ? AS json", (json.dumps(asdict(header)),))
            self._create_table()
        elif database.execute("SELECT 1 FROM sqlite_master WHERE name = 'undo'").fetchone():
            self._table = "undo"
        database.execute("CREATE TEMP TABLE skipped (skipped_key PRIMARY KEY, reason)")
        self.header = Header(**json.loads(database.execute("SELECT json FROM header").fetchone()[0]))

    def _create_table(self) -> None:
        self._database.execute(f"CREATE TABLE {self._table} (stage, {_COLUMNS}, PRIMARY KEY (stage, key))")

    @property
    def is_undo(self) -> bool:
        """Whether an undo has begun. The other methods then refer to its writes."""
        return self._table == "undo"

    def begin_undo(self) -> None:
        """Plans the inverse of each completed write, guarded by the revision of that write."""
        done = self._database.execute("SELECT key, written, new, old FROM revert WHERE status = ?", (WRITTEN,))
        self._table = "undo"
        self._create_table()
        self.add(Write(*row) for row in done)

    def add(self, writes: Iterable[Write]) -> None:
        """Adds writes to the plan."""
        rows = ((write.stage, *write) for write in writes)
        self._database.executemany(f"INSERT INTO {self._table} VALUES (?, ?, ?, ?, ?, ?, ?, ?)", rows)

    def update(self, writes: Iterable[Write]) -> None:
        """Records the outcome of writes."""
        self._database.executemany(
            f"UPDATE {self._table} SET status = ?, written = ?, error = ? WHERE stage = ? AND key = ?",
            ((write.status, write.written, write.error, write.stage, write.key) for write in writes),
        )

    def skip(self, key: bytes, status: str) -> None:
        """Overrides a write's status until the plan is closed. The file keeps the status that an undo depends on."""
        self._database.execute("INSERT INTO skipped VALUES (?, ?)", (key, status))

    def writes(self) -> Iterator[Write]:
        """Yields all writes in the order of their execution."""
        return chain.from_iterable(map(self._stage, range(STAGES)))

    def writes_by_key(self) -> Iterator[Write]:
        """Yields all writes in the order of their keys."""
        return heapq.merge(*map(self._stage, range(STAGES)))

    def _stage(self, stage: int, after: bytes = b"") -> Iterator[Write]:
        query = f"SELECT {_CURRENT_COLUMNS} FROM {self._table} WHERE stage = ? AND key > ? ORDER BY key"
        return map(Write._make, self._database.execute(query, (stage, after)))

    def count(self, *statuses: str) -> int:
        """Returns the number of writes that have one of the statuses."""
        query = f"SELECT count(*) FROM {self._table} WHERE {_STATUS} IN ({', '.join('?' * len(statuses))})"
        return int(self._database.execute(query, statuses).fetchone()[0])

    def batches(self, *statuses: str) -> Iterator[list[Write]]:
        """Yields the writes that have one of the statuses. All writes of a batch have the same stage."""
        for stage in range(STAGES):
            after = b""
            while batch := self._batch(stage, after, statuses):
                yield batch
                after = batch[-1].key

    def _batch(self, stage: int, after: bytes, statuses: tuple[str, ...]) -> list[Write]:
        batch, size_bytes = [], 0
        for write in self._stage(stage, after):
            if write.status in statuses:
                batch.append(write)
                size_bytes += len(write.key) + len(write.old or b"") + len(write.new or b"")
                if len(batch) >= BATCH_KEYS or size_bytes >= BATCH_BYTES:
                    break
        return batch

    def commit(self) -> None:
        """Makes all changes durable."""
        self._database.execute("COMMIT")
        self._database.execute("BEGIN EXCLUSIVE")

    def close(self) -> None:
        """Closes the file, and discards the changes since the last commit."""
        self._database.close()


def _check_format(path: Path) -> None:
    """Reads SQLite's file header directly, because opening another program's database could change it."""
    if path.exists() and not path.is_file():
        raise ValueError(f"{path} is not a regular file; set --plan to a new file")
    with path.open("rb") as file:
        head = file.read(72)
    if int.from_bytes(head[68:72]) != APPLICATION_ID:
        raise ValueError(f"{path} exists and is not the plan of a revert; set --plan to a new file")
    if int.from_bytes(head[60:64]) != FORMAT:
        raise ValueError(f"{path} was written by a newer release; use that release")
