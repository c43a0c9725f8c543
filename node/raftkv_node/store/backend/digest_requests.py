"""Computes the digest of a backend at a requested applied index (D22).

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

from __future__ import annotations

from concurrent.futures import Future
from typing import NamedTuple

from raftkv_node.store.backend.checksums import Checksums, Digest
from raftkv_node.store.backend.commit_queue import CommitQueue


class _DigestRequest(NamedTuple):
    applied_index: int
    purged_revision: int | None
    result: Future[Digest | None]


class DigestRequests:
    """Holds at most one request. No commit passes its index before it is answered."""

    def __init__(self, queue: CommitQueue) -> None:
        self._queue = queue
        self.pending: _DigestRequest | None = None

    def request(self, index: int, purged_revision: int | None) -> Future[Digest | None]:
        """Ends a commit at `index`, and returns its digest as `Store.request_digest` describes."""
        request = _DigestRequest(index, purged_revision, Future())
        self.replace(request)
        self._queue.wake.set()
        return request.result

    def replace(self, request: _DigestRequest | None) -> None:
        """Answers the pending request with None, and replaces it."""
        with self._queue.lock:
            previous, self.pending = self.pending, request
        if previous is not None:
            previous.result.set_result(None)

    def is_due(self, committed_index: int) -> bool:
        """Returns whether a request waits for an index that is committed."""
        return self.pending is not None and self.pending.applied_index <= committed_index

    def answer(self, committed_index: int, checksums: Checksums, has_failed: bool) -> None:
        """Answers the request if it is due. Runs on the backend thread, between commits."""
        with self._queue.lock:
            request = self.pending
            if request is None or not self.is_due(committed_index):
                return
            self.pending = None
        is_current = request.applied_index == committed_index and not has_failed
        request.result.set_result(checksums.digest(request.purged_revision) if is_current else None)
