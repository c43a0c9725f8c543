"""Sends the same operations to RaftKV and etcd, and compares each response.

Operations run in series. Each series starts with no keys and at the same revision on both servers, so a series or a
subset of it can be replayed by operation number.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from time import monotonic

from raftkv_node.pb import rpc_pb2

from tests.interop.conformance.etcd.known_differences import KNOWN, Mismatch, explanation, parts
from tests.interop.conformance.etcd.operations import Operation, View, operation
from tests.interop.conformance.etcd.responses import Hashes, Normalizer, differences
from tests.interop.conformance.etcd.servers import Answer, ServerClient
from tests.interop.conformance.etcd.shrinking import minimal_subset
from tests.support.polling import wait_until
from tests.support.server.etcd_process import EtcdProcess, etcd_programs
from tests.support.server.processes import cluster
from tests.support.storage import fast_directory
from tools import EXIT_UNAVAILABLE, PackageUnavailable

SERIES = 250
"""Number of operations in a series."""
FLAGS = ("--bcrypt-cost", "4")


@dataclass(frozen=True)
class Finding:
    """An operation, by number, whose responses differ without a known reason."""

    number: int
    mismatch: Mismatch


class Pair:
    """Both servers, and counts of the operations and known differences."""

    def __init__(self, etcd: ServerClient, ours: ServerClient) -> None:
        self._etcd, self._ours = etcd, ours
        self.operations = 0
        self.known: Counter[str] = Counter()

    def _begin(self) -> View:
        """Deletes all keys and brings both servers to the same revision."""
        sides = self._etcd, self._ours
        revisions = {side.clear() for side in sides}
        revision = max(revisions)
        if len(revisions) > 1:
            revision += 2
            for side in sides:
                side.advance(revision)
        for side in sides:
            side.compact(revision)
        return View(revision, revision)

    def series(self, seed: int, numbers: Iterable[int]) -> Finding | None:
        """Runs operations until the first unexplained difference, which it returns."""
        view = self._begin()
        normal_etcd, normal_ours, hashes = Normalizer(), Normalizer(), Hashes()
        for number in numbers:
            wanted = operation(seed, number, view)
            answered = self._etcd.ask(wanted)
            ours = normal_ours.answer(self._ours.perform(wanted))
            etcd = normal_etcd.answer(answered())
            hashes.settle(etcd, ours)
            self.operations += 1
            found = differences(etcd, ours)
            for met in parts(Mismatch(wanted, etcd, ours, found)) if found else ():
                known = explanation(met)
                if known is None:
                    return Finding(number, met)
                self.known[known.name] += 1
                if known.diverges:
                    return None
            view = _after(view, wanted, etcd)
        return None

    def shrunk(self, seed: int, numbers: Sequence[int], finding: Finding) -> Sequence[int]:
        """Returns a minimal subset of the operations that reproduces the finding."""

        def shows(tried: Sequence[int]) -> bool:
            found = self.series(seed, tried)
            return (
                found is not None
                and found.number == finding.number
                and found.mismatch.fields == finding.mismatch.fields
            )

        upto = [number for number in numbers if number <= finding.number]
        return minimal_subset(upto, shows) if shows(upto) else upto


def _after(view: View, done: Operation, answer: Answer) -> View:
    told = [message.header.revision for message in answer.messages if hasattr(message, "header")]
    if told:
        view = replace(view, revision=max(view.revision, *told))
        for one in getattr(done, "requests", (done,)):
            if isinstance(one, rpc_pb2.CompactionRequest) and one.revision <= view.revision:
                view = replace(view, compacted=max(view.compacted, one.revision))
    return view


@contextmanager
def pair(folder: Path) -> Iterator[Pair]:
    """Starts both servers as single-member clusters on separate ports.

    Raises:
        PackageUnavailable: etcd is not available.
    """
    etcd_programs()
    with (
        cluster(folder / "etcd", 1, "disk", (*FLAGS, "--log-level", "error"), make=EtcdProcess) as etcd,
        cluster(folder / "raftkv", 1, "adr", FLAGS) as ours,
    ):
        sides = [ServerClient(one.members[0].endpoint) for one in (etcd, ours)]
        wait_until("members that list their client URLs", lambda: all(side.is_published for side in sides))
        try:
            yield Pair(*sides)
        finally:
            for side in sides:
                side.close()


def format_finding(seed: int, numbers: Sequence[int], finding: Finding) -> str:
    """Formats a finding, with the command that reproduces it."""
    lines = [
        f"{type(finding.mismatch.operation).__name__} is answered differently:",
        f"  {finding.mismatch.operation}".rstrip(),
    ]
    lines += [f"  {one.field}: etcd {one.etcd!r}, RaftKV {one.ours!r}" for one in finding.mismatch.differences]
    lines.append(f"  repeat: make conformance SEED={seed} ONLY={','.join(map(str, numbers))}")
    return "\n".join(lines)


def compare(both: Pair, seed: int, operations: int, findings: int = 1) -> list[str]:
    """Runs `operations` operations, or until `findings` distinct findings occur. Returns one report per finding."""
    found: dict[object, str] = {}
    first = 0
    while both.operations < operations and len(found) < findings:
        numbers = range(first, first + SERIES)
        first += SERIES
        finding = both.series(seed, numbers)
        if finding is not None:
            kind = type(finding.mismatch.operation), frozenset(finding.mismatch.fields)
            if kind not in found:
                found[kind] = format_finding(seed, both.shrunk(seed, numbers, finding), finding)
                print(found[kind], flush=True)
    return list(found.values())


def _main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--operations", type=int, default=100_000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", help="numbers of operations, to repeat what was found")
    parser.add_argument("--findings", type=int, default=5, help="stop after so many")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that no server is left behind
    begun = monotonic()
    try:
        with (
            tempfile.TemporaryDirectory(prefix="conformance-", dir=fast_directory()) as folder,
            pair(Path(folder)) as both,
        ):
            if options.only:
                numbers = [int(number) for number in options.only.split(",")]
                finding = both.series(options.seed, numbers)
                found = [] if finding is None else [format_finding(options.seed, numbers, finding)]
                print(*found, sep="\n")
            else:
                found = compare(both, options.seed, options.operations, options.findings)
    except PackageUnavailable as error:
        print(f"skipped, no etcd: {error}")
        return EXIT_UNAVAILABLE
    for known in KNOWN:
        print(f"{both.known[known.name]:7} {known.name}: {known.reason}")
    print(
        f"{both.operations} operations in {monotonic() - begun:.0f} s, {len(found)} differences without an explanation"
    )
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(_main())
