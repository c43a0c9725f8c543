"""Checks LMDB's trees and free list with the binding's verifier, which reads the file without LMDB.

The check needs two bytes of memory per page, and a copy of the free list.

Never compiled (`docs/internals/map.md`): background threads run this code, and compiled code does not yield the GIL.
"""

# mypy: allow-untyped-calls, allow-subclassing-any

from __future__ import annotations

import os
import struct
import sys
from collections.abc import Callable
from typing import Any, BinaryIO

from lmdb import verify

from raftkv_node.adr import os_errors
from raftkv_node.store.backend.page_reader import RangeReader

STEP_READS = 16
PAGE_NUMBER_BYTES = 8


def concerns_free_list(problem: str) -> bool:
    """Returns whether a commit could overwrite a page that is in use. Leaked pages are harmless."""
    return "free" in problem and "a leak" not in problem


class StructureCheck(verify._Verifier):  # type: ignore[misc, unused-ignore]
    """One check. `meta_pages` replaces the start of a file that is being written. `on_step` may pause or raise."""

    def __init__(
        self,
        file: BinaryIO,
        meta_pages: bytes = b"",
        on_step: Callable[[], None] = lambda: None,
        from_device: bool = False,
    ) -> None:
        super().__init__(file, os.fstat(file.fileno()).st_size)
        self._meta_pages, self._on_step, self._reads = meta_pages, on_step, 0
        self._ranges = RangeReader(file.fileno(), from_device)

    def problems(self) -> list[str]:
        try:
            return list(self.verify())
        except (verify.VerifyError, struct.error) as error:
            return [*self.errors, str(error)]

    def _read_at(self, off: int, n: int) -> bytes:
        if off < len(self._meta_pages):
            return self._meta_pages[off : off + n]
        self._reads += 1
        if not self._reads % STEP_READS:
            self._on_step()
        try:
            return self._ranges.read(off, n)
        except OSError as error:
            if os_errors.is_repairable(error):
                raise
            self.err(f"the page at offset {off} cannot be read: {error.strerror}")
            return b""

    # The binding's verifier rejects two states that LMDB writes.

    def _decode_idl(self, txnid: int, data: bytes) -> None:
        """Accepts a record of the free list that LMDB has reserved but not filled."""
        count = int.from_bytes(data[:PAGE_NUMBER_BYTES], sys.byteorder)
        super()._decode_idl(txnid, data[: (count + 1) * PAGE_NUMBER_BYTES])

    def _bigdata(self, ctx: Any, pgno: int, i: int, buf: bytes, doff: int, dsize: int, want_bytes: bool) -> Any:
        """Accepts spare overflow pages, which a value keeps if it shrinks in the transaction that wrote it."""
        page = int.from_bytes(buf[doff : doff + PAGE_NUMBER_BYTES], sys.byteorder)
        first = self.read_page(page)
        capacity_bytes = self._pg_pages(first, 0) * self.psize - self.hdrsz if first else 0
        super()._bigdata(ctx, pgno, i, buf, doff, max(dsize, capacity_bytes), False)
        return self._read_at(page * self.psize + self.hdrsz, dsize) if want_bytes and not self.errors else None
