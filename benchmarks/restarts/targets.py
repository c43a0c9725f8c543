"""The rows of `make bench ROWS=restarts`, and the table that docs/reference/performance.md publishes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial
from statistics import median

from benchmarks.restarts.events import EVENTS, LOGIN_SECONDS
from benchmarks.restarts.run import measure
from benchmarks.stages import Figures, Wanted
from benchmarks.target_types import Row, Setup, Stage, StageRows

_FAST_ELECTIONS = ("kill-leader", "kill-leader-5")
_WITHOUT_FAILURES = (*_FAST_ELECTIONS, "stop-leader", "stop-follower", "reset", "slow-return", "late-dial")
_Samples = Mapping[str, list[float]]


def _columns(event: str) -> tuple[str, str]:
    return f"disk-{EVENTS[event].members}", f"etcd-{EVENTS[event].members}"


def _measure(event: str, setup: Setup, column: str, wanted: Wanted) -> Figures:
    return measure(event, column.partition("-")[0], setup.etcd, setup.disk, wanted.scale)


def _rows(event: str) -> Iterator[Row]:
    row = StageRows(event, *_columns(event))
    title = f"{EVENTS[event].title}: longest gap between puts"
    yield row.ratio("gap", title, "ms", 0.1 if event in _FAST_ELECTIONS else None)
    failed = row("failed", "the same: failed requests", "", 0 if event in _WITHOUT_FAILURES else None)
    yield replace(failed, summarize=max)
    if event == "late-dial":
        yield row("sent", "the same: traffic to that member", "MB", 40)
    if event == "logins":
        yield row("left", f"the same: clients without a token after {LOGIN_SECONDS} s", "", 0)


RESTART_STAGES = {name: Stage(alone=partial(_measure, name), rounds=event.rounds) for name, event in EVENTS.items()}
RESTART_GROUPS = {"restarts": [row for event in EVENTS for row in _rows(event)]}


def _gap(samples: _Samples) -> str:
    gaps = [seconds * 1000 for seconds in samples["gap"]]
    return f"{median(gaps):,.0f}" + (f" ({min(gaps):,.0f} to {max(gaps):,.0f})" if len(gaps) > 1 else "")


def _failed(samples: _Samples) -> str:
    return f"{sum(samples['failed']):,.0f} of {sum(samples['requests']):,.0f}"


def restart_table(samples: Mapping[str, Mapping[str, _Samples]]) -> str:
    """Formats the events that both stores have completed. Returns an empty string if there are none."""
    lines = []
    for name, event in EVENTS.items():
        ours, etcd = (samples.get(name, {}).get(column) for column in _columns(name))
        if etcd and ours:
            cells = (event.title, str(len(ours["gap"])), _gap(etcd), _gap(ours), _failed(etcd), _failed(ours))
            lines.append(f"| {' | '.join(cells)} |")
    head = [
        "| event | rounds | etcd: longest gap, ms | RaftKV: longest gap, ms | etcd: failed | RaftKV: failed |",
        "| --- | ---: | ---: | ---: | ---: | ---: |",
    ]
    return "\n".join([*head, *lines]) if lines else ""
