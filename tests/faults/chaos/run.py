"""`make chaos`: injects rounds of faults under load and checks the results.

In a *round*, clients and watchers run while the planned faults are injected and healed. The cluster must then show that
it has recovered (`observers.py`), and every failed call must have an explanation (`errors.py`). Finally, the cluster's
whole history so far is checked (tests/support/histories).

An *epoch* is a series of rounds on one cluster, whose configuration is drawn from the seed (`configuration.py`). After
its last round, the archive and the replica cluster are compared with the history (`copies.py`). The next epoch
bootstraps a new cluster, so a run needs no more memory than one epoch.
"""

from __future__ import annotations

import argparse
import faulthandler
import itertools
import math
import os
import random
import re
import resource
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from tests.faults.chaos.sick_member import SICKNESSES, check_sick_member
from tests.support.storage import fast_directory

if __name__ == "__main__":
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # gRPC logs each refused connection

from tests.faults.chaos import disks
from tests.faults.chaos.api_clients import Administrator, ApiClient, check_prefix_quota, check_service, configure
from tests.faults.chaos.certificates import Certificates
from tests.faults.chaos.configuration import Epoch, draw_epoch
from tests.faults.chaos.copies import Copies
from tests.faults.chaos.errors import explanation
from tests.faults.chaos.faults import Injector
from tests.faults.chaos.injected_bugs import PLANTS, RELEASED_BUGS
from tests.faults.chaos.links import Links
from tests.faults.chaos.load import LONG_CALL_SECONDS, Client, Record, Session, Watcher
from tests.faults.chaos.majorities import HealthyMajorities
from tests.faults.chaos.members import ChaosCluster, NotHealed, free_peer_port
from tests.faults.chaos.monitor import monitored
from tests.faults.chaos.observers import Observers
from tests.faults.chaos.report import MECHANISMS, Pause, Totals, table
from tests.faults.chaos.response_counters import check_response_counters
from tests.faults.chaos.schedule import SPACE_KINDS, Deck, Kind, plan_round, usable_kinds
from tests.support.combined import coverage
from tests.support.histories.checker import Checked, Contradiction, Undecided, check
from tools.releases import PREVIOUS, is_known

ROUND_SECONDS = 22.0
FAULTS_PER_ROUND = 16
CLIENTS = (*(Client, ApiClient) * 4, Administrator)
DISARM_SECONDS = 10.0
"""A former leader keeps its alarm for an election timeout, and a member changes its alarm at most every two seconds."""
RECONNECT_SECONDS = 1.0
"""Time after which every client channel has left its reconnect backoff."""
COVERAGE_SECONDS = 1800.0
"""A run of at least this length fails if a mechanism never ran."""


@dataclass
class Settings:
    """The configuration of a run."""

    seed: int
    seconds: float = 0.0
    """New rounds start until this much time has elapsed. 0 means one pass through `epochs`."""
    epochs: tuple[Epoch, ...] = ()
    """If empty, the configurations are drawn from the seed."""
    first_epoch: int = 0
    wanted: Callable[[Epoch], bool] = lambda _epoch: True
    """Selects the configurations to run."""
    expected: str = ""
    """Pattern of the finding that stops the run. By default, any finding does."""
    reverted_fix: str = ""
    """An injected bug: a fix that the members run without (`probed_member.py`)."""
    calm_seconds: float = 3.0
    """Time under load after each recovery. If 0, calls may time out or be unavailable even after the recovery."""
    round_seconds: float = ROUND_SECONDS
    faults_per_round: int = FAULTS_PER_ROUND
    only: frozenset[Kind] = frozenset()
    disks: bool = True
    sick_members: bool = False
    """Whether `sick_member.py` follows each epoch. It requires `disks`."""
    session: Callable[[str, Record], Session] = Session
    watcher: type[Watcher] = Watcher
    sabotage: Callable[[ChaosCluster], None] | None = None
    """An injected bug that tampers with the members under load, after all faults are healed."""
    clients: tuple[type[Client], ...] = CLIENTS
    log: Callable[[str], None] = field(default=lambda line: print(line, flush=True))

    def found_in(self, totals: Totals) -> bool:
        """Returns whether the run has the finding that stops it."""
        return any(re.search(self.expected, finding, re.DOTALL) for finding in totals.findings)


class Round:
    """One round on a cluster."""

    def __init__(self, name: str, settings: Settings, cluster: ChaosCluster, record: Record, copies: Copies) -> None:
        self.name, self._settings, self._cluster, self._record = name, settings, cluster, record
        self.injector = Injector(cluster, record, copies, settings.watcher)
        self._majorities = HealthyMajorities(cluster, self.injector)
        self._copies = copies
        self._calm_since = math.inf
        self.causes: Counter[str] = Counter()
        self.began = self.healed = self.recovered = 0.0
        self.checked: Checked | None = None
        self._observers = Observers(name, cluster, record, settings.clients, settings.session, settings.watcher)

    def play(self, deck: Deck) -> None:
        """Injects faults under load, heals them, and runs all checks."""
        planned = plan_round(self.name, deck, self._settings.round_seconds, self._settings.faults_per_round)
        self.began, self._record.min_call_seconds = time.monotonic(), 0.0
        self._copies.expects_dispute = False
        self._copies.start()
        with self.injector.long_round_trips(), self._observers:
            with self._majorities.sampled():
                self.injector.run(planned, self._settings.round_seconds)
                self.healed = time.monotonic()
                self._raise_problems()
                if self._settings.sabotage is not None:
                    self._settings.sabotage(self._cluster)
                self._run_without_faults()
            self._copies.kill()  # The members would count their calls too.
            check_response_counters(self._cluster, self._record, self._observers)
            self._observers.settle()
            self.recovered = self._record.first_after(self.injector.last_healed(self.began))
        self._raise_problems()
        checked = check(self._record.history)
        check_prefix_quota(checked.timeline, self._cluster.epoch.prefix_quota_keys)
        self.causes = self.explain_failures()
        self.checked = checked

    def pause_with_majority(self) -> Pause:
        """Returns the longest time without an acknowledged write in which one majority was healthy."""
        start, end = self._majorities.longest_pause(self._record.gaps(self.began, time.monotonic()))
        faults = [one for one in self.injector.injected_faults if one.began < end and start < (one.ended or math.inf)]
        return Pause(end - start, self.name, start - self.began, tuple(faults))

    def _run_without_faults(self) -> None:
        check_service(self._cluster, self._record)
        if not self._settings.calm_seconds:
            return
        time.sleep(RECONNECT_SECONDS)
        self._wait_for_space_alarms()
        self._record.min_call_seconds = LONG_CALL_SECONDS
        self._calm_since = time.monotonic()
        time.sleep(self._settings.calm_seconds)

    def _wait_for_space_alarms(self) -> None:
        """Waits for the NOSPACE alarms of full volumes, which outlast the fault. A quota's alarm may stay."""
        had_full_volume = any(one.kind in SPACE_KINDS for one in self.injector.injected_faults)
        if had_full_volume and not self._cluster.epoch.database_quota_mib:
            self._cluster.wait_healthy(DISARM_SECONDS)

    def explain_failures(self) -> Counter[str]:
        """Counts the causes of the new failures. Raises `Contradiction` for a failure without a cause."""
        causes, unexplained = Counter[str](), {}
        for failure in self._record.failures:
            faults = self.injector.injected_faults if failure.invoked < self._calm_since else None
            if cause := explanation(failure, self._cluster.epoch, faults):
                causes[cause] += 1
            else:
                unexplained.setdefault((failure.rpc, failure.message), str(failure))
        self._record.failures.clear()
        if unexplained:
            raise Contradiction("ERRORS_ARE_EXPLAINED", "\n".join(unexplained.values()))
        return causes

    def _raise_problems(self) -> None:
        for member in self._cluster.members:  # A bug in a background job fails no request.
            if member.running:
                self.injector.problems += re.findall("continuing after an internal error.*", member.log_text())
        if self.injector.problems:
            raise NotHealed("\n".join(self.injector.problems))


@contextmanager
def running_cluster(epoch: Epoch, settings: Settings) -> Iterator[ChaosCluster]:
    """Yields a running cluster, and removes its processes, mounts and files afterwards."""
    root = Path(tempfile.mkdtemp(prefix="raftkv-chaos-"))
    rings = Path(tempfile.mkdtemp(prefix="raftkv-chaos-", dir=fast_directory()))
    port = free_peer_port()
    links = Links(port, settings.seed)
    certificates = Certificates(root) if epoch.tls else None
    made = ChaosCluster(root, epoch, rings, links, port, settings.disks, certificates, settings.reverted_fix)
    try:
        made.start()
        yield made
    finally:
        made.close()
        links.close()
        for folder in (root, rings):
            shutil.rmtree(folder, ignore_errors=True)


def run(settings: Settings) -> Totals:
    """Runs epochs and returns the totals. Stops at the first finding."""
    if settings.disks:
        disks.build()
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # this process holds the idle connections' client ends
    totals = Totals(settings.seed)
    began, has_previous = time.monotonic(), is_known(PREVIOUS) and not settings.reverted_fix
    drawn = ((n, draw_epoch(settings.seed, n, has_previous)) for n in itertools.count(settings.first_epoch))
    for number, epoch in enumerate(settings.epochs) if settings.epochs else drawn:
        if settings.found_in(totals) or 0 < settings.seconds <= time.monotonic() - began:
            break
        if settings.wanted(epoch):
            _play_epoch(f"{settings.seed}/{number}", epoch, settings, totals, began)
            if settings.sick_members and len(epoch.members) > 1 and not totals.findings:
                _play_sick_member(f"{settings.seed}/{number}", epoch, settings, totals)
    totals.seconds = time.monotonic() - began
    return totals


def _play_epoch(name: str, epoch: Epoch, settings: Settings, totals: Totals, began: float) -> None:
    settings.log(f"epoch {name}: {epoch}")
    record, deck = Record(), Deck(random.Random(name), usable_kinds(epoch, settings.only, settings.disks))
    checked: Checked | None = None
    with (
        running_cluster(epoch, settings) as cluster,
        monitored(cluster, record, totals.coverage),
        Copies(cluster, record, name) as copies,
    ):
        configure(cluster, record)
        try:
            for number in range(epoch.rounds):
                one = Round(f"{name}/{number}", settings, cluster, record, copies)
                try:
                    one.play(deck)
                finally:
                    healed = one.healed or time.monotonic()
                    totals.add_round(one.injector, record, one.began, healed, survived=one.checked is not None)
                    totals.add_pause(one.pause_with_majority())
                totals.recovered(one.recovered)
                totals.causes += one.causes
                checked = one.checked
                settings.log(_line(one, record))
                if 0 < settings.seconds <= time.monotonic() - began:
                    break
            copies.verify()
            totals.causes += one.explain_failures()
            record.raise_problems()
        except (Undecided, AssertionError) as error:
            rule = getattr(error, "rule", type(error).__name__)
            totals.add_finding(rule, f"round {one.name}: {error}", one.injector.injected_faults)
            settings.log(f"round {one.name} failed: {error}")
            for member in cluster.members:
                settings.log(f"--- {member.name}, running: {member.running}\n{member.diagnostics()[-12000:]}")
    if checked is not None:
        totals.add_checked(checked)


def _play_sick_member(name: str, epoch: Epoch, settings: Settings, totals: Totals) -> None:
    """Uses a new cluster, because the history cannot record etcdctl's calls."""
    rng = random.Random(f"{name}/sick")
    members = tuple(replace(one, previous_release=False, buffer_mib=4, wal_dir=False) for one in epoch.members)
    with running_cluster(replace(epoch, members=members), settings) as cluster:
        try:
            settings.log(check_sick_member(cluster, rng.choice(list(SICKNESSES)), is_leader=rng.random() < 0.5))
        except AssertionError as error:
            totals.add_finding("M20_HOLDS_NO_CLIENT", f"epoch {name}: {error}", [])


def _line(one: Round, record: Record) -> str:
    kinds = Counter(struck.kind for struck in one.injector.injected_faults)
    gap = max((end - start for start, end in record.gaps(one.began, one.healed)), default=0.0)
    checked = one.checked
    assert checked is not None
    return (
        f"round {one.name}: {sum(kinds.values())} faults, {one.injector.skipped} skipped; "
        f"writes pause for {gap:.1f} s at most, {one.pause_with_majority().seconds:.1f} s with a healthy majority, "
        f"back {one.recovered:.1f} s after healing; "
        f"{checked.acknowledged_writes} writes, {checked.linearizable_reads} linearizable reads, "
        f"{checked.unknown} unknown ({checked.unknown_took_effect} took effect), {checked.watch_events} events: "
        "all true"
    )


def main() -> int:
    """Returns 0 if the run has no finding, or if it detects the injected bug."""
    bugs = PLANTS | RELEASED_BUGS
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--seconds", type=float, default=720.0)
    parser.add_argument("--seed", type=int, default=None)
    parser.add_argument("--epoch", type=int, default=0, help="number of the first epoch, to repeat a finding")
    parser.add_argument("--only", nargs="*", default=[], help="names of kinds (KILL_ONE ...), all if none")
    parser.add_argument("--members", type=int, choices=(1, 3, 5), help="run only the clusters of this size")
    parser.add_argument("--no-disks", action="store_true", help="without the FUSE file system")
    parser.add_argument("--plant", choices=sorted(bugs), help="with a planted bug, which must be found")
    arguments = parser.parse_args()
    seed = arguments.seed if arguments.seed is not None else random.SystemRandom().randrange(1 << 32)
    reason = disks.usable()
    if reason:
        print(f"no faults of disks: {reason}")
    if not is_known(PREVIOUS):
        print("no members of the previous release: it is not in the git history")
    settings = Settings(
        seed,
        seconds=arguments.seconds,
        only=frozenset(Kind[one] for one in arguments.only),
        disks=not arguments.no_disks and not reason,
        sick_members=not (arguments.no_disks or reason or arguments.plant or arguments.only),
        first_epoch=arguments.epoch,
        **bugs.get(arguments.plant, {}),
    )
    if arguments.members:
        is_wanted = settings.wanted
        settings.wanted = lambda epoch: len(epoch.members) == arguments.members and is_wanted(epoch)
    settings.log(f"seed {seed}: make chaos CHAOS_SEED={seed} CHAOS_SECONDS={arguments.seconds:.0f}")
    totals = run(settings)
    print(table(totals))
    mechanisms = [one for one in MECHANISMS if one != "previous release" or is_known(PREVIOUS)]
    print(coverage.report(totals.coverage.counts, mechanisms))
    for finding in totals.findings:
        print(finding)
    if arguments.plant:
        print(f"{arguments.plant} was {'found' if settings.found_in(totals) else 'not found'}")
        return int(not settings.found_in(totals))
    missing = coverage.never_ran(totals.coverage.counts, mechanisms)
    if missing:
        print(f"never ran: {', '.join(missing)}")
    is_complete = totals.seconds >= COVERAGE_SECONDS and not settings.only and not arguments.members
    return int(bool(totals.findings or (missing and is_complete)))


if __name__ == "__main__":
    faulthandler.register(signal.SIGUSR1)
    # Exit through the `finally` blocks on these signals, so that no member or mount is left behind.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))
    sys.exit(main())
