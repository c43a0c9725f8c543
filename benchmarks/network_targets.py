"""The rows for the latency of puts on network volumes: `make bench ROWS=network`, as root.

Three members in disk mode each have their own volume (`network_volume.py`). The puts are sent on schedule to all
members, so a put's latency includes any time that it waits behind earlier puts.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from raftkv_node.bench import workloads

from benchmarks.columns import COLUMNS
from benchmarks.network_volume import Model, network_volume
from benchmarks.stages import Figures, Session, Wanted
from benchmarks.target_types import Row, Setup, Stage, StageRows

_MEMBERS = 3
_RATES = (100, 500, 3000)
_LOAD_SECONDS = 6
"""Long enough for a backend commit of either store."""
_KEYS = 5_000
_IN_FLIGHT = 1000
_CONNECTIONS = 12
_MIN_FLUSH_SHARE = 0.95
"""A flush that takes less than this share of the model's time shows that the writes bypass the delay."""
_FLUSH_TOLERANCE = 1.5

_VOLUMES = {
    "network-2ms": ("2 ms per write", Model(2), (1.2, 0.7, 0.4)),
    "network-5ms": ("5 ms per write", Model(5), (0.9, 0.5, 0.4)),
    "network-capped": ("2 ms per write, at most 200 writes/s", Model(2, 200), (0.6, 0.5, 0.4)),
}
"""The title and the model of each stage, and its targets for the mean latency at `_RATES`."""


def _steady_puts(session: Session, rate: int) -> Figures:
    before = session.target.revision()
    calls = rate * _LOAD_SECONDS
    result = session.load(workloads.put(), _IN_FLIGHT, calls, seed=rate, rate=float(rate), connections=_CONNECTIONS)
    stored, sent = session.target.revision() - before, session.wanted.calls(calls)
    if stored != sent:
        raise RuntimeError(f"{stored} of {sent} puts were stored")
    return {f"mean-{rate}": result.mean_us / 1e6, f"p99-{rate}": result.p99_us / 1e6}


def on_network_volumes(model: Model, setup: Setup, column: str, wanted: Wanted) -> Figures:
    """Starts a column's cluster on new volumes, checks the model, and measures puts at each rate."""
    with ExitStack() as stack:
        volumes = [stack.enter_context(network_volume()) for _ in range(_MEMBERS)]
        cluster = COLUMNS[column].make(setup)
        for member, volume in zip(cluster.members, volumes, strict=True):
            member.folder = volume.directory
        session = Session(stack.enter_context(cluster), wanted)
        session.fill(_KEYS)
        session.target = cluster.target()
        for volume in volumes:
            stack.enter_context(volume.slowed(model))
        flushes = [volume.flush_seconds() for volume in volumes]
        if min(flushes) < _MIN_FLUSH_SHARE * model.flush_seconds:
            raise RuntimeError(f"a flush took {min(flushes) * 1e3:.1f} ms, which is too little for {model}")
        found = {"flush": min(flushes)}  # The members' own writes can delay the other probes.
        for rate in _RATES:
            found |= _steady_puts(session, rate)
        return found


def _rows(stage: str) -> Iterator[Row]:
    title, model, targets = _VOLUMES[stage]
    row = StageRows(stage, f"disk-{_MEMBERS}", f"etcd-{_MEMBERS}")
    yield row("flush", f"{title}: a plain write and fdatasync", "ms", _FLUSH_TOLERANCE * model.flush_seconds * 1e3)
    for rate, target in zip(_RATES, targets, strict=True):
        yield row.ratio(f"mean-{rate}", f"{title}, {rate:,} puts/s: mean latency", "ms", target)
        yield row.ratio(f"p99-{rate}", "the same: p99", "ms")


NETWORK_STAGES = {
    name: Stage(alone=partial(on_network_volumes, model), starts_column=True)
    for name, (_, model, _) in _VOLUMES.items()
}
NETWORK_GROUPS = {"network": [row for stage in _VOLUMES for row in _rows(stage)]}
