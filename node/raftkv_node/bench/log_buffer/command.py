"""Runs ``raftkv bench log-buffer``: checks the directories, alternates between the modes and prints the report."""

from __future__ import annotations

import argparse
import json
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import product
from pathlib import Path

from raftkv_node.bench.log_buffer.directories import DirectoryError, check_medium, check_space, subdirectory
from raftkv_node.bench.log_buffer.measure import LOADS_BY_CLUSTER, local_cluster, max_puts
from raftkv_node.bench.log_buffer.options import LogBuffer
from raftkv_node.bench.log_buffer.report import ModeResult, as_json, as_text
from raftkv_node.bench.members import MemberError
from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.util.usage import print_error


def compare(args: argparse.Namespace) -> int:
    """Runs the comparison. Returns the exit code, which is 0 for every verdict."""
    buffer = LogBuffer(args.adr_path.resolve(), args.adr_medium, args.adr_size, args.adr_survives_power_loss)
    disk, buffered = ModeResult(args.data_dir.resolve()), ModeResult(buffer.path)
    try:
        with (
            interrupt_once(),
            subdirectory("--data-dir", disk.path) as data_dir,
            subdirectory("--adr-path", buffer.path) as buffer_dir,
        ):
            check_space(disk.path, buffer, max(map(len, LOADS_BY_CLUSTER)) * max_puts(args.duration))
            check_medium(buffer)
            # The log buffer runs first, so that the members reject a wrong setting at once.
            modes = [(buffered, replace(buffer, path=buffer_dir)), (disk, None)]
            for number in range(1, args.rounds + 1):
                for loads, (result, settings) in product(LOADS_BY_CLUSTER, modes):
                    _run_mode(args, number, loads, data_dir, settings, result)
    except (DirectoryError, MemberError, subprocess.TimeoutExpired) as error:
        print_error(f"raftkv bench log-buffer: {error}")
        return EXIT_USAGE if isinstance(error, DirectoryError) else 1
    report = as_json(disk, buffered, buffer)
    print(json.dumps(report) if args.json else as_text(report))
    return 0


def _run_mode(
    args: argparse.Namespace,
    number: int,
    loads: Sequence[int],
    data_dir: Path,
    buffer: LogBuffer | None,
    result: ModeResult,
) -> None:
    """Measures the loads on one new cluster, and adds the samples to `result`."""

    def progress(text: str) -> None:
        if args.progress:
            print_error(f"round {number} of {args.rounds}, {'log buffer' if buffer else 'disk mode'}: {text}")

    progress("starting the members")
    with local_cluster(data_dir, buffer, election_timeout_ms=args.election_timeout) as cluster:
        result.durability = cluster.durability()
        for in_flight in loads:
            sample = cluster.measure(in_flight, args.duration)
            result.samples.setdefault(in_flight, []).append(sample)
            progress(f"{sample.per_second:,.0f} puts/s at {in_flight:,} in flight")


@contextmanager
def interrupt_once() -> Iterator[None]:
    """Raises KeyboardInterrupt at the first termination signal, and ignores later ones so that cleanup completes."""
    numbers = [one for one in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP) if signal.getsignal(one) != signal.SIG_IGN]

    def interrupt(*_: object) -> None:
        for number in numbers:
            signal.signal(number, signal.SIG_IGN)
        raise KeyboardInterrupt

    previous = {number: signal.signal(number, interrupt) for number in numbers}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)
