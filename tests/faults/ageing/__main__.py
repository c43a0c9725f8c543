"""Ages real processes, and compares their resources after a tenth of the time and at the end."""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.faults.ageing import census
from tests.faults.ageing.churn import Churn

ROUNDS_PER_MAINTENANCE = 20
WARM_UP_SECONDS = 30
MAX_CYCLE_SECONDS = 300
"""Limit for one maintenance and its rounds, whose watches and locks have no deadline."""
REMOVED_IDS = "raftkv_node.raft.configuration.Configuration.removed"
CONFIGURATION_COPIES = 8


def _fail_cycle(*_: object) -> None:
    raise AssertionError(f"{ROUNDS_PER_MAINTENANCE} rounds did not finish in {MAX_CYCLE_SECONDS} s")


def _age(churn: Churn, seconds: float) -> dict[str, census.Census]:
    end = time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        signal.alarm(MAX_CYCLE_SECONDS)
        churn.maintain()
        for _ in range(ROUNDS_PER_MAINTENANCE):
            churn.run_round()
        signal.alarm(0)
        print(f"round {churn.rounds}: this cycle took {time.monotonic() - began:.0f} s", flush=True)
    print(f"{churn.rounds} rounds, {len(churn.removed_ids)} members removed", flush=True)
    return churn.take_census() | {"client": census.of_process()}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=1200)
    seconds = parser.parse_args().seconds
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGALRM, _fail_cycle)
    with tempfile.TemporaryDirectory(prefix="ageing-") as root, ExitStack() as stack:
        churn = Churn(stack, Path(root), voters=3)
        churn.start_copies()
        _, young, old = [_age(churn, part) for part in (WARM_UP_SECONDS, seconds / 10, seconds * 9 / 10)]
        findings = [f"{name} has a series for something deleted" for name in churn.stale_series()]
    # The ID of a removed member is kept for ever (M4).
    slack = census.SLACK | {REMOVED_IDS: CONFIGURATION_COPIES * len(churn.removed_ids)}
    for name, after in old.items():
        print(f"{name}:", ", ".join(f"{total} {young[name][total]:,} to {after[total]:,}" for total in census.SLACK))
        findings += [f"{name}: {text}" for text in census.growth(young[name], after, slack)]
    print("\n".join(findings) or "nothing grew")
    return 1 if findings else 0


if __name__ == "__main__":
    sys.exit(main())
