"""`make chaos`: injects rounds of faults under load and checks the results.

In a *round*, clients and watchers run while the planned faults are injected and healed. The cluster must then show that
it has recovered:

- A write is acknowledged within a timeout.
- Every member serves linearizable reads.
- All members have the same contents at one revision.
- Each counter is between its last acknowledged value and its last sent value.
- Every watch has delivered all events up to that revision.

Finally, the cluster's whole history so far is checked (tests/support/histories).

An *epoch* is a series of rounds on one cluster. The next epoch bootstraps a new cluster with a different size or log
type, so a run needs no more memory than one epoch.
"""

from __future__ import annotations

import argparse
import faulthandler
import os
import random
import resource
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

if __name__ == "__main__":
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # gRPC logs each refused connection

from tests.chaos import disks
from tests.chaos.certificates import Certificates
from tests.chaos.faults import Injector
from tests.chaos.injected_bugs import PLANTS
from tests.chaos.links import Links
from tests.chaos.load import Record, Session, Watcher
from tests.chaos.members import ChaosCluster, NotHealed, free_peer_port
from tests.chaos.observers import CLIENTS, Witnesses
from tests.chaos.report import Totals, table
from tests.chaos.schedule import EPOCHS, Deck, Epoch, Kind, plan_round, usable_kinds
from tests.support.histories.checker import Checked, Contradiction, Undecided, check

ROUND_SECONDS = 22.0
FAULTS_A_ROUND = 16


@dataclass
class Settings:
    """The configuration of a run."""

    seed: int
    seconds: float = 0.0
    """New rounds start until this much time has elapsed. 0 means one pass through `epochs`."""
    epochs: tuple[Epoch, ...] = EPOCHS
    round_seconds: float = ROUND_SECONDS
    faults_a_round: int = FAULTS_A_ROUND
    only: frozenset[Kind] = frozenset()
    disks: bool = True
    session: Callable[[str, Record], Session] = Session
    watcher: type[Watcher] = Watcher
    sabotage: Callable[[ChaosCluster], None] | None = None
    """An injected bug that tampers with the members under load, after all faults are healed."""
    clients: int = CLIENTS
    say: Callable[[str], None] = field(default=lambda line: print(line, flush=True))


class Round:
    """One round on a cluster."""

    def __init__(self, name: str, settings: Settings, cluster: ChaosCluster, record: Record) -> None:
        self.name, self._settings, self._cluster, self._record = name, settings, cluster, record
        self.injector = Injector(cluster, record, settings.watcher)
        self.began = self.healed = self.recovered = 0.0
        self.checked: Checked | None = None
        self._witnesses = Witnesses(name, cluster, record, settings.clients, settings.session, settings.watcher)

    def play(self, deck: Deck) -> None:
        """Injects faults under load, heals them, and runs all checks."""
        planned = plan_round(self.name, deck, self._settings.round_seconds, self._settings.faults_a_round)
        self.began = time.monotonic()
        with self._witnesses:
            self.injector.run(planned, self._settings.round_seconds)
            self.healed = time.monotonic()
            self._raise_problems()
            if self._settings.sabotage is not None:
                self._settings.sabotage(self._cluster)
            self._witnesses.settle()
            self.recovered = self._record.first_after(self.injector.last_healed(self.began))
        self._raise_problems()
        self.checked = check(self._record.history)

    def _raise_problems(self) -> None:
        if self.injector.problems:
            raise NotHealed("\n".join(self.injector.problems))


@contextmanager
def founded(epoch: Epoch, settings: Settings) -> Iterator[ChaosCluster]:
    """Yields a running cluster, and removes its processes, mounts and files afterwards."""
    root = Path(tempfile.mkdtemp(prefix="raftkv-chaos-"))
    rings = Path(tempfile.mkdtemp(prefix="raftkv-chaos-", dir=_memory())) if epoch.rings else None
    port = free_peer_port()
    links = Links(port, settings.seed)
    certificates = Certificates(root) if epoch.tls else None
    made = ChaosCluster(root, epoch.size, rings, links, port, settings.disks, certificates)
    try:
        made.start()
        yield made
    finally:
        made.close()
        links.close()
        for folder in filter(None, (root, rings)):
            shutil.rmtree(folder, ignore_errors=True)


def _memory() -> str | None:
    return "/dev/shm" if Path("/dev/shm").is_dir() else None


def run(settings: Settings) -> Totals:
    """Runs epochs and returns the totals. Stops at the first finding."""
    if settings.disks:
        disks.build()
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # this process holds the idle connections' client ends
    totals = Totals(settings.seed)
    decks: dict[Epoch, Deck] = {}
    began, turn = time.monotonic(), 0
    while not totals.findings:
        if settings.seconds and time.monotonic() - began >= settings.seconds:
            break
        if not settings.seconds and turn >= len(settings.epochs):
            break
        epoch = settings.epochs[turn % len(settings.epochs)]
        kinds = usable_kinds(epoch, settings.only, settings.disks)
        deck = decks.setdefault(epoch, Deck(random.Random(f"{settings.seed}/{epoch}"), kinds))
        _play_epoch(f"{settings.seed}/{turn}", epoch, deck, settings, totals, began)
        turn += 1
    totals.seconds = time.monotonic() - began
    return totals


def _play_epoch(name: str, epoch: Epoch, deck: Deck, settings: Settings, totals: Totals, began: float) -> None:
    record = Record()
    checked: Checked | None = None
    with founded(epoch, settings) as cluster:
        for number in range(epoch.rounds):
            if settings.seconds and time.monotonic() - began >= settings.seconds:
                break
            one = Round(f"{name}/{number}", settings, cluster, record)
            try:
                one.play(deck)
            except (Contradiction, Undecided, AssertionError) as error:
                rule = getattr(error, "rule", type(error).__name__)
                totals.add_finding(rule, f"round {one.name} ({epoch}): {error}", one.injector.struck)
                for member in cluster.members:
                    settings.say(f"--- {member.name}, running: {member.running}\n{member.account()[-6000:]}")
                break
            finally:
                totals.add_round(one.injector, record, one.began, one.healed or time.monotonic())
            totals.recovered(one.recovered)
            checked = one.checked
            settings.say(_line(one, epoch, record))
    if checked is not None:
        totals.add_checked(checked)


def _line(one: Round, epoch: Epoch, record: Record) -> str:
    kinds = Counter(struck.kind for struck in one.injector.struck)
    gap = max((end - start for start, end in record.gaps(one.began, one.healed)), default=0.0)
    checked = one.checked
    assert checked is not None
    return (
        f"round {one.name} ({epoch}): {sum(kinds.values())} faults, {one.injector.skipped} skipped; "
        f"writes pause for {gap:.1f} s at most, back {one.recovered:.1f} s after healing; "
        f"{checked.acknowledged_writes} writes, {checked.linearizable_reads} linearizable reads, "
        f"{checked.unknown} unknown ({checked.unknown_took_effect} took effect), {checked.watch_events} events: "
        "all true"
    )


def main() -> int:
    """Returns 0 if the run has no finding, or if it detects the injected bug."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--seconds", type=float, default=720.0)
    parser.add_argument("--seed", type=int, default=None)
    parser.add_argument("--only", nargs="*", default=[], help="names of kinds (KILL_ONE ...), all if none")
    parser.add_argument("--no-disks", action="store_true", help="without the FUSE file system")
    parser.add_argument("--plant", choices=sorted(PLANTS), help="with a planted bug, which must be found")
    arguments = parser.parse_args()
    seed = arguments.seed if arguments.seed is not None else random.SystemRandom().randrange(1 << 32)
    reason = disks.usable()
    if reason:
        print(f"no faults of disks: {reason}")
    settings = Settings(
        seed,
        seconds=arguments.seconds,
        only=frozenset(Kind[one] for one in arguments.only),
        disks=not arguments.no_disks and not reason,
        **PLANTS.get(arguments.plant, {}),
    )
    settings.say(f"seed {seed}: make chaos CHAOS_SEED={seed} CHAOS_SECONDS={arguments.seconds:.0f}")
    totals = run(settings)
    print(table(totals))
    for finding in totals.findings:
        print(finding)
    # With an injected bug, a run succeeds only if it has a finding.
    return int(bool(totals.findings) != bool(arguments.plant))


if __name__ == "__main__":
    faulthandler.register(signal.SIGUSR1)
    # Exit through the `finally` blocks on these signals, so that no member or mount is left behind.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))
    sys.exit(main())
