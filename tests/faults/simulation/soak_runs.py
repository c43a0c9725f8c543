"""The soak's runs: their parameters, worlds and outcomes."""

from __future__ import annotations

import dataclasses
import json
import random
import signal
import time
from collections import Counter
from collections.abc import Callable
from types import FrameType
from typing import Any

from tests.faults.simulation.checks import Violation
from tests.faults.simulation.cluster import SHAPES, MemberWorld
from tests.faults.simulation.combined.configuration import combined
from tests.faults.simulation.combined.world import CombinedWorld
from tests.faults.simulation.hardware_world import HardwareWorld, failing_disks, losses, zones
from tests.faults.simulation.node import Timing
from tests.faults.simulation.restored import RestoredWorld, restores
from tests.faults.simulation.setup import DEFAULT_WAITS_SHARE, Faults, Setup, stranded_pairs

SHOWN_TRACE_LINES = 60
RUN_SECONDS = 600
"""A run that takes this long counts as hung. Most take two seconds."""
WORLDS: dict[str, type[MemberWorld]] = {
    "member": MemberWorld,
    "stranded": MemberWorld,
    "hard": HardwareWorld,
    "combined": CombinedWorld,
    "restored": RestoredWorld,
}
TURNS: tuple[tuple[str, Callable[[random.Random], Setup]], ...] = (
    *(("hard", shape) for shape in (losses, losses, losses, failing_disks, failing_disks, zones)),
    *(("member", shape) for shape in SHAPES),
)
"""The shapes through which seeds rotate. The lossy shape is the most frequent, because it meets most goals."""
GOALS = (
    "elections",
    "membership changes",
    "automatic promotions",
    "snapshots installed",
    "rings lost",
    "drains cut by a crash",
    "disk errors",
    "power cuts of all members",
)
"""Events that a long soak must reach a minimum number of times (`--goal`)."""
REQUIRED_EVENTS = (
    "messages lost",
    "messages doubled",
    "messages late",
    "messages out of order",
    "messages cut off",
    "full partitions",
    "bridged partitions",
    "one-way cuts",
    "connections reset",
    "runs with default waits",
    "pauses",
    "zones lost",
    "deaths of a process or machine",
    "moved pods refused",
    "stopped well",
    "disk stalls",
    "full disks",
    "broken disks",
    "clock jumps",
    "corrupt records refused",
    "corrupt rings refused",
    "restored disks refused",
    "torn tails",
    "ring full",
    "histories checked",
    "operations in checked histories",
    "watch events in checked histories",
)
"""Other events that must occur at least once."""


@dataclasses.dataclass(frozen=True)
class Run:
    """The parameters that fully determine a run."""

    world: str
    seed: int
    setup: Setup

    def line(self) -> str:
        """One line that `parse` reads."""
        setup: dict[str, Any] = {}
        for field in dataclasses.fields(Setup):
            value = getattr(self.setup, field.name)
            if field.name == "latencies":
                value = [[*pair, delay] for pair, delay in value.items()]
            setup[field.name] = dataclasses.asdict(value) if dataclasses.is_dataclass(value) else value
        return json.dumps({"world": self.world, "seed": self.seed, "setup": setup}, separators=(",", ":"))

    @staticmethod
    def parse(line: str) -> Run:
        raw = json.loads(line)
        setup = dict(raw["setup"])
        setup["faults"], setup["timing"] = Faults(**setup["faults"]), Timing(**setup["timing"])
        setup["latencies"] = {(a, b): delay for a, b, delay in setup["latencies"]}
        for name in ("skip", "leader_preference"):
            setup[name] = tuple(setup[name])
        return Run(raw["world"], raw["seed"], Setup(**setup))


@dataclasses.dataclass
class Outcome:
    """The result of a run."""

    run: Run
    counts: Counter[str]
    seconds: float
    rule: str = ""
    text: str = ""
    trace: tuple[str, ...] = ()
    occurred_faults: tuple[str, ...] = ()
    """The single faults that happened, for the shrinking of a failure."""


def run_of(seed: int, only_world: str = "") -> Run:
    """Returns the run of a seed. Consecutive seeds alternate between the shapes of `only_world`, or of `TURNS`."""
    others = (("combined", combined), ("restored", restores), ("stranded", stranded_pairs))
    turns = [turn for turn in (*TURNS, *others) if turn[0] == only_world] or TURNS
    world, shape = turns[seed % len(turns)]
    rng = random.Random(seed ^ 0x50AC)
    setup = shape(rng)
    if world != "combined":  # That shape draws this setting itself.
        setup = dataclasses.replace(setup, default_waits=rng.random() < DEFAULT_WAITS_SHARE)
    return Run(world, seed, setup)


class HangError(BaseException):
    """A run has timed out. Member code must not catch this error."""


def play(run: Run) -> Outcome:
    """Executes a run."""
    began = time.process_time()
    world = WORLDS[run.world](run.seed, run.setup)
    rule = text = ""
    try:
        world.run()
    except Violation as violation:
        rule, text = violation.rule, str(violation)
    except HangError:
        rule, text = "HANGS", f"HANGS: the run has not ended within {RUN_SECONDS} s; it is at {world.now}"
    except Exception as error:  # an error in the simulator also counts as a failure
        rule, text = "SIMULATOR", f"SIMULATOR: {type(error).__name__}: {error}"
    passed, trace = time.process_time() - began, tuple(world.trace[-SHOWN_TRACE_LINES:])
    return Outcome(run, counts_of(world), passed, rule, text, trace, tuple(world.occurred_faults) if rule else ())


def play_with_timeout(run: Run) -> Outcome:
    """Executes a run in a dedicated process, and reports a hang as a failure."""

    def hangs(_signal: int, _frame: FrameType | None) -> None:
        raise HangError

    signal.signal(signal.SIGALRM, hangs)
    signal.alarm(RUN_SECONDS)
    try:
        return play(run)
    finally:
        signal.alarm(0)


def counts_of(world: MemberWorld) -> Counter[str]:
    """Returns the event counts of a run."""
    counts = Counter(world.checks.counts)
    counts.update(
        {
            "events": world.sequence,
            "runs with default waits": int(world.setup.default_waits),
            "steps of members checked": world.checks.steps,
            "simulated seconds": round(world.seconds()),
            "elections": len(world.checks.leaders),
            "power cuts of all members": world.blackouts,
            "zones lost": world.zone_losses,
            "deaths of a process or machine": world.crashes,
            "writes acknowledged": world.acknowledged,
            "linearizable reads": world.reads_served,
            "serializable reads": world.serializable,
            "entries committed": len(world.checks.committed) - 1,
        }
    )
    return counts
