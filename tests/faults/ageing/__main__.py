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
REMOVED_IDS = "raftkv_node.raft.configuration.Configuration.removed"
CONFIGURATION_COPIES = 8


def _age(churn: Churn, seconds: float) -> dict[str, census.Census]:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        churn.maintain()
        for _ in range(ROUNDS_PER_MAINTENANCE):
            churn.run_round()
    print(f"{churn.rounds} rounds, {len(churn.removed_ids)} members removed", flush=True)
    return churn.take_census() | {"client": census.of_process()}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=1200)
    seconds = parser.parse_args().seconds
    signal.signal(signal.SIGTERM, signal.default_int_handler)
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
