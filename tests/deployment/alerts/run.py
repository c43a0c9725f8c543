"""`make alerts`: triggers every shipped alert, and checks that it resolves when its cause is removed.

Faults are injected into standalone members and into clusters on a playground. A real Prometheus evaluates the shipped
rules with shorter durations. The run prints a table, and exits with 1 if an alert did not fire, did not resolve, or has
no scenario, or if a dashboard panel shows a wrong value.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from tests.deployment.alerts.dashboard_scenarios import CONCURRENT, TIMED
from tests.deployment.alerts.harness import Row, Stage, listen, write_rules
from tests.deployment.alerts.operator_scenarios import HOSTS, LAST, OPERATOR, SIDE_BY_SIDE
from tests.deployment.alerts.standalone_scenarios import STANDALONE_SCENARIOS
from tests.deployment.alerts.write_outages import OPERATED_OUTAGES, STANDALONE_OUTAGES
from tests.deployment.e2e.kube import Kubectl, playground
from tests.support.prometheus import prometheus, shipped_jobs
from tools import EXIT_UNAVAILABLE, PackageUnavailable

STANDALONE = (*STANDALONE_SCENARIOS, *STANDALONE_OUTAGES, *CONCURRENT, *TIMED)
OPERATED = (*SIDE_BY_SIDE, *OPERATED_OUTAGES, *LAST)
MAX_STANDALONE_AT_ONCE = 5
"""Two CPUs cannot start the members of all standalone scenarios at once within their timeout."""
NODE_GRACE_SECONDS = 21
"""A kubelet reports every ten seconds."""


def run(names: list[str]) -> int:
    """Runs the named scenarios, or all of them if `names` is empty. Returns the exit code."""
    by_hand = [one for one in STANDALONE if not names or one.__name__ in names]
    operated = [one for one in OPERATED if not names or one.__name__ in names]
    if not by_hand and not operated:
        known = ", ".join(one.__name__ for one in (*STANDALONE, *OPERATED))
        print(f"ONLY names none of: {known}", file=sys.stderr)
        return 64
    with ExitStack() as stack:
        stage = Stage(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="alerts-"))))
        alerts, jobs = write_rules(stage.folder / "rules.yml"), stage.jobs()
        kubectl = _playground(stage, stack) if operated else None
        if kubectl is not None:
            jobs += shipped_jobs(kubectl.run, stage.folder)
        stage.prometheus = stack.enter_context(prometheus(stage.folder, jobs, stage.folder / "rules.yml"))
        failures = _failures({one.__name__: _run_as_future(partial(one, stage)) for one in by_hand if one in TIMED})
        with ThreadPoolExecutor(MAX_STANDALONE_AT_ONCE) as limited, ThreadPoolExecutor(len(OPERATED)) as pool:
            under_way = {one.__name__: limited.submit(one, stage) for one in by_hand if one not in TIMED}
            if kubectl is not None:
                under_way |= {one.__name__: pool.submit(one, stage, kubectl) for one in operated if one not in LAST}
            failures += _failures(under_way)
        for one in LAST:
            if kubectl is not None and one in operated:
                failures += _failures({one.__name__: _run_as_future(partial(one, stage, kubectl))})
        _print_results(stage.rows, alerts if not names else list(stage.rows))
        _print_fired_alerts(stage)
    for failure in failures:
        print(failure)
    missing = [] if names else [alert for alert in alerts if alert not in stage.rows]
    return int(bool(failures or missing))


def _playground(stage: Stage, stack: ExitStack) -> Kubectl:
    address = listen()
    options = ("--nodes=5", f"--node-grace={NODE_GRACE_SECONDS}", f"--operator-arg=--listen={address}", "--page=-1")
    folder = stage.folder / "playground"
    folder.mkdir()
    kubectl = stack.enter_context(playground(folder, *options))
    stack.enter_context(stage.scraped(address, **OPERATOR))
    for label, numbers in HOSTS.items():
        kubectl.run("label", "node", *(f"node-{number}" for number in numbers), f"{label}=yes")
    return kubectl


def _run_as_future(work: Callable[[], None]) -> Future[None]:
    future: Future[None] = Future()
    try:
        future.set_result(work())
    except Exception as error:
        future.set_exception(error)
    return future


def _failures(under_way: dict[str, Future[None]]) -> list[str]:
    return [
        f"{name}: {''.join(traceback.format_exception(error))}"
        for name, one in under_way.items()
        if (error := one.exception()) is not None
    ]


def _print_results(rows: dict[str, Row], alerts: list[str]) -> None:
    print(f"\n{'alert':26} {'provoked: ':44} {'fired after':>12} {'gone after':>11}")
    for alert in alerts:
        row = rows.get(alert, Row("not provoked"))
        fired, gone = ("-" if one is None else f"{one:.0f} s" for one in (row.fired_after, row.resolved_after))
        print(f"{alert:26} {row.how:44} {fired:>12} {gone:>11}")
    print("\nWhat they said:")
    for alert in alerts:
        if alert in rows and rows[alert].summary:
            print(f"  {alert}: {rows[alert].summary}")


def _print_fired_alerts(stage: Stage) -> None:
    """Prints every alert that fired, so that unexpected alerts are visible."""
    assert stage.prometheus is not None
    found = stage.prometheus.series('max_over_time(ALERTS{alertstate="firing"}[1h])')
    names = sorted(
        f"{one['metric']['alertname']} of {one['metric'].get('cluster') or one['metric']['job']}" for one in found
    )
    print("\nAll that fired:", ", ".join(dict.fromkeys(names)))


def main() -> int:
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("--only", default="", metavar="NAME,...", help="these provocations")
    began = time.monotonic()
    try:
        code = run([name for name in arguments.parse_args().only.split(",") if name])
    except PackageUnavailable as error:
        print(f"no Prometheus: {error}", file=sys.stderr)
        return EXIT_UNAVAILABLE
    print(f"\n{time.monotonic() - began:.0f} s")
    return code


if __name__ == "__main__":
    sys.exit(main())
