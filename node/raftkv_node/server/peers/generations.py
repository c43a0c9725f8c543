"""Durably records the latest log generation of each peer, and shares these records with the other members (M5).

Each time a member opens its log, the log gets a higher generation and a random nonce. The two together are a
`GenerationId`. The file and the frame type keep their released name, "openings".

A member whose disk is older than one that it has presented before, such as a volume restored from a snapshot, has
forgotten votes and entries. Its peers detect this from the generation, and reject it. The member must then stop
permanently, because each restart raises the generation and it would eventually be accepted.

A worker writes an accepted generation to disk, so that the event loop never waits for the disk. The generation then
counts as *stored*, and all stored generations are sent to every connected member (:class:`GenerationReport`). Each
member thus learns which peers have stored its own generation, which `vote_gate.py` waits for. It also learns the
generations of third members, including those from before it joined.
"""

from __future__ import annotations

import struct
import threading
from collections import deque
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from queue import Full
from typing import Protocol

from raftkv_node.adr.files import Files, check_format, read_document, write_document
from raftkv_node.server.datadir.identity import IdentityError
from raftkv_node.server.peers.hello import HelloError
from raftkv_node.server.runtime.faults import FaultQueue, contain

FILE_NAME = "openings"
FILE_FORMAT = 1
MAX_LIST_IDS = 4096
"""Maximum number of IDs in one list of a message. A cluster of 50 members never needs more."""
_HEAD = struct.Struct("<BQ")
_COUNT = struct.Struct("<H")
_OPENING = struct.Struct("<QQQ")

GenerationId = tuple[int, int]
"""The (generation, nonce) pair that identifies one generation of a member's log."""


@dataclass(frozen=True, slots=True)
class GenerationReport:
    """The body of an OPENINGS frame: the voters that the sender knows, and the log generations that it has stored."""

    wants_reply: bool = False
    """Whether the receiver must respond with its own OPENINGS frame."""
    configuration_index: int = 0
    voters: frozenset[int] = frozenset()
    voters_outgoing: frozenset[int] = frozenset()
    generations: Mapping[int, GenerationId] = field(default_factory=dict)

    def encode(self) -> bytes:
        parts = [_HEAD.pack(self.wants_reply, self.configuration_index)]
        for ids in (self.voters, self.voters_outgoing):
            parts += (_COUNT.pack(len(ids)), struct.pack(f"<{len(ids)}Q", *sorted(ids)))
        parts.append(_COUNT.pack(len(self.generations)))
        parts += [_OPENING.pack(member_id, *self.generations[member_id]) for member_id in sorted(self.generations)]
        return b"".join(parts)

    @classmethod
    def decode(cls, data: bytes) -> GenerationReport:
        """Parses the output of ``encode``. Raises :class:`HelloError` for any other input."""
        try:
            wants_reply, index = _HEAD.unpack_from(data)
            offset = _HEAD.size
            sets = []
            for _ in range(2):
                number = _read_count(data, offset)
                sets.append(frozenset(struct.unpack_from(f"<{number}Q", data, offset + _COUNT.size)))
                offset += _COUNT.size + 8 * number
            number = _read_count(data, offset)
            offset += _COUNT.size
            end = offset + number * _OPENING.size
            if wants_reply > 1 or end != len(data):
                raise HelloError("the log generations frame has an invalid length")
            found = {
                member_id: (generation, nonce)
                for member_id, generation, nonce in _OPENING.iter_unpack(data[offset:end])
            }
        except struct.error as error:
            raise HelloError(f"the log generations frame is truncated: {error}") from None
        return cls(bool(wants_reply), index, sets[0], sets[1], found)


def _read_count(data: bytes, offset: int) -> int:
    (number,) = _COUNT.unpack_from(data, offset)
    if number > MAX_LIST_IDS:
        raise HelloError(f"the log generations frame has too many IDs in one list ({number})")
    return int(number)


class Jobs(FaultQueue, Protocol):
    """The part of the worker pool that `PeerGenerations` needs."""

    done: deque[Callable[[], None]]

    def submit(self, job: Callable[[], None]) -> None: ...


class PeerGenerations:
    """The latest log generation and nonce of each peer. `known` is the state in memory, and `stored` is on disk."""

    def __init__(
        self, data_dir: Path, workers: Jobs, on_stored: Callable[[], None], warn: Callable[[str], None]
    ) -> None:
        """Reads the file. ``on_stored`` is called on the event loop thread after each successful write.

        Raises :class:`IdentityError` if the file is damaged, and :class:`Newer` if a newer release wrote it.
        """
        self._path = data_dir / FILE_NAME
        self._files = Files()
        self._workers = workers
        self._on_stored = on_stored
        self._warn = warn
        self._writing = threading.Lock()
        self._write_pending = False
        self._last_failure = ""
        self.known: dict[int, GenerationId] = {}
        try:
            document = read_document(self._path)
            if document is not None:
                check_format(self._path, document, FILE_FORMAT)
                self.known = {
                    int(member_id, 16): (int(at[0]), int(at[1], 16)) for member_id, at in document["members"].items()
                }
        except (ValueError, KeyError, TypeError, IndexError, AttributeError) as error:
            raise IdentityError(f"the file {self._path} is damaged: {error!r}") from None
        self.stored: Mapping[int, GenerationId] = dict(self.known)

    def record(self, member_id: int, generation: int, nonce: int) -> bool:
        """Records an accepted log generation in memory, and schedules a write to disk. Returns True if it is new."""
        if self.known.get(member_id) == (generation, nonce):
            return False
        self.known[member_id] = (generation, nonce)
        self.write()
        return True

    def forget(self, removed: Collection[int]) -> None:
        """Discards the records of removed members. They are rejected as removed, whatever their generation."""
        for member_id in removed:
            self.known.pop(member_id, None)

    def write(self) -> None:
        """Submits a worker job that writes the known generations, if they differ from the stored ones.

        Only one write runs at a time. The caller must call this again later, to retry after a failure.
        """
        if self._write_pending or self.known == self.stored:
            return
        try:
            self._workers.submit(partial(self._write, dict(self.known)))
            self._write_pending = True
        except Full:
            self._warn("the worker queue is full")

    def _write(self, generations: Mapping[int, GenerationId]) -> None:
        """Writes the file. Runs on a worker thread."""
        failure = ""
        with self._writing:
            try:
                self._store(generations)
            except OSError as error:
                failure = str(error)
            except Exception as fault:
                contain(self._workers, "generations-file", fault)
                failure = "internal error"
        self._workers.done.append(partial(self._written, generations, failure))

    def write_again(self) -> None:
        """Writes a deleted file. Runs on a worker thread, and raises OSError."""
        with self._writing:
            self._store(dict(self.known))

    def _store(self, generations: Mapping[int, GenerationId]) -> None:
        members = {f"{member_id:016x}": [at[0], f"{at[1]:016x}"] for member_id, at in sorted(generations.items())}
        write_document(self._files, self._path, {"format": FILE_FORMAT, "members": members})

    def _written(self, generations: Mapping[int, GenerationId], failure: str) -> None:
        """Handles the result of a write on the event loop thread. A failed write is retried at the next tick."""
        self._write_pending = False
        previous, self._last_failure = self._last_failure, failure
        if failure:
            if failure != previous:
                self._warn(failure)
            return
        self.stored = generations
        self._on_stored()
        self.write()
