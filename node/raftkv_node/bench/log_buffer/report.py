"""Derives the ratios and the verdict from the samples of both modes, and formats them. Pure functions."""

from __future__ import annotations

import textwrap
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import Any, Final

import yaml

from raftkv_node.bench.log_buffer.measure import IN_FLIGHT, LEVELS, SHAPE, Sample
from raftkv_node.bench.log_buffer.options import MEDIA, MEMBERS, LogBuffer

MIN_GAIN: Final = 1.2
"""The ratio of the rates below which a difference may be noise."""
MIN_ROUNDS: Final = 3
_WIDTH: Final = 100
_LOST_WHEN: Final = {"process": "reboot or lose power", "kernel": "lose power or are stopped"}
_CAVEAT: Final = (
    f"The {MEMBERS} members and the clients share this host's CPUs and disk, and have no network between them. "
    "A real cluster adds a round trip to each write, which lowers the ratio. "
    "The runs are short: over time, the data volume must sustain the average write rate."
)


@dataclass
class ModeResult:
    """The measurements in disk mode, or with the log buffer."""

    path: Path
    durability: str = ""
    samples: dict[int, list[Sample]] = field(default_factory=dict)
    """One sample per round, by the number of puts in flight."""


def as_json(disk: ModeResult, buffered: ModeResult, buffer: LogBuffer) -> dict[str, Any]:
    """Returns the report. Each figure is the median over the rounds."""
    loads = [_load(count, disk.samples[count], buffered.samples[count]) for count in IN_FLIGHT]
    verdict, summary = _verdict(loads, len(disk.samples[1]))
    is_weaker = LEVELS.index(buffered.durability) < LEVELS.index(disk.durability)
    if is_weaker:
        summary += (
            f" The log buffer LOWERS the durability level from {disk.durability} to {buffered.durability}: acknowledged"
            f" writes can be lost if a majority of the hosts {_LOST_WHEN[buffered.durability]} at once."
        )
    else:
        summary += f" Both modes have the durability level {disk.durability}."
    return {
        "members": MEMBERS,
        "rounds": len(disk.samples[1]),
        "value_bytes": SHAPE.value_bytes,
        "disk": _directory(disk),
        "buffer": _directory(buffered),
        "loads": loads,
        "verdict": verdict,
        "weaker_durability": is_weaker,
        "summary": summary,
        "caveat": _CAVEAT,
        "spec": {"logBuffer": _section(buffer, buffered.durability)},
    }


def _directory(mode: ModeResult) -> dict[str, Any]:
    flush = median(sample.flush_seconds for sample in mode.samples[1])
    return {"path": str(mode.path), "durability": mode.durability, "flush_seconds": flush}


def _load(in_flight: int, disk: list[Sample], buffered: list[Sample]) -> dict[str, Any]:
    def medians(samples: list[Sample]) -> dict[str, float]:
        return {
            name: median(getattr(one, name) for one in samples) for name in ("per_second", "p50_seconds", "p99_seconds")
        }

    ratios = [new.per_second / old.per_second for old, new in zip(disk, buffered, strict=True)]
    return {
        "in_flight": in_flight,
        "disk": medians(disk),
        "buffer": medians(buffered),
        "ratio": {"median": median(ratios), "min": min(ratios), "max": max(ratios)},
    }


def _verdict(loads: list[dict[str, Any]], rounds: int) -> tuple[str, str]:
    """Returns the verdict and its sentences. A gain or a loss counts only if every round shows it."""

    def listed(selected: list[dict[str, Any]]) -> str:
        return ", ".join(
            f"{one['ratio']['median']:.1f}x the rate at {one['in_flight']:,} in flight" for one in selected
        )

    if rounds < MIN_ROUNDS:
        return "unclear", f"The differences may be noise. A verdict requires --rounds={MIN_ROUNDS} or more."
    losses = [load for load in loads if load["ratio"]["max"] <= 1 / MIN_GAIN]
    slower = f" The log buffer is slower under some loads: {listed(losses)}." if losses else ""
    if gains := [load for load in loads if load["ratio"]["min"] >= MIN_GAIN]:
        return "gain", f"The log buffer helps here: {listed(gains)}.{slower}"
    if any(load["ratio"]["median"] >= MIN_GAIN for load in loads):
        return "unclear", f"The rounds disagree. Repeat on an idle host, or raise --duration.{slower}"
    return "no-gain", f"No gain here. Keep disk mode, unless the data volume sometimes stalls.{slower}"


def _section(buffer: LogBuffer, durability: str) -> dict[str, Any]:
    mebibytes, remainder = divmod(buffer.size_bytes, 1 << 20)
    section: dict[str, Any] = {
        "medium": MEDIA[buffer.medium],
        "size": f"{mebibytes + bool(remainder)}Mi",
        "minimumDurability": durability,
    }
    if buffer.survives_power_loss:
        section["survivesPowerLoss"] = True
    if buffer.medium != "memory":
        section["source"] = {"hostPath": {"path": str(buffer.path)}}
    return section


def as_text(report: dict[str, Any]) -> str:
    """Formats the result of `as_json` for a terminal."""
    modes = {"disk": "disk mode", "buffer": "log buffer"}
    lines = [f"{'':10}  {'flush':>10}  durability  directory"]
    for mode, title in modes.items():
        one = report[mode]
        lines.append(f"{title:10}  {one['flush_seconds'] * 1e3:7.3f} ms  {one['durability']:10}  {one['path']}")
    lines += ["", f"in flight  {'':10}  {'puts/s':>8}  {'median':>10}  {'p99':>10}  ratio (range of the rounds)"]
    for load in report["loads"]:
        for mode, title in modes.items():
            one = load[mode]
            lines.append(
                f"{load['in_flight']:9,}  {title:10}  {one['per_second']:8,.0f}"
                f"  {one['p50_seconds'] * 1e3:7.2f} ms  {one['p99_seconds'] * 1e3:7.2f} ms"
            )
        lines[-1] += "  {median:.1f}x ({min:.1f} to {max:.1f})".format(**load["ratio"])
    paragraphs = (textwrap.fill(report[name], _WIDTH, break_on_hyphens=False) for name in ("summary", "caveat"))
    section = yaml.safe_dump({"spec": report["spec"]}, sort_keys=False).rstrip()
    return "\n\n".join(["\n".join(lines), *paragraphs, "To use this log buffer, add to the RaftKVCluster:", section])
