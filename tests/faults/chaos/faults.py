"""Injects faults into a live cluster and heals them. Faults that clients cause are in `client_faults.py`.

Each fault runs in its own thread: it is injected, stays active for its duration, and is healed. Process faults (kill,
stop, loss of the log buffer) lock their members, so that one fault cannot start a member that another has just killed.
Link, disk and clock faults may overlap with any other fault on the same member. A fault whose targets are all locked is
skipped and does not count as injected.

Only one log buffer may be lost at a time, until its member is replaced. By contract, a cluster that loses the log
buffers of a quorum loses their contents, and nothing could be checked after that.
"""

from __future__ import annotations

import os
import random
import shutil
import signal
import stat
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import permutations
from pathlib import Path

import grpc
from raftkv_node.adr.errors import EXIT_ABSENT, EXIT_UNUSABLE
from raftkv_node.adr.manifest import State, read_manifest
from raftkv_node.pb.rpc_pb2 import DefragmentRequest
from raftkv_node.pb.rpc_pb2_grpc import MaintenanceStub
from raftkv_node.server.lifecycle.exits import EXIT_FAILED
from raftkv_node.store.verify import CRASH_SIGNALS

from tests.faults.chaos import data_faults
from tests.faults.chaos.client_faults import LargeValues, idle_connections, stalled_senders
from tests.faults.chaos.copies import Copies
from tests.faults.chaos.damage import damage_page, data_file, flip_shared_record
from tests.faults.chaos.disks import RECENT_FAULT_SECONDS, DiskFault
from tests.faults.chaos.links import NO_FAULT, Links, Rule, listen_host
from tests.faults.chaos.load import Record, Watcher
from tests.faults.chaos.members import (
    CALL_SECONDS,
    HEAL_SECONDS,
    ChaosCluster,
    ChaosMember,
    host_name,
    log_in,
    may_restart_for_repair,
    retry_until,
)
from tests.faults.chaos.schedule import InjectedFault, Kind, PlannedFault
from tests.support.polling import wait_until
from tests.support.store.page_faults import replace_bytes

LEADER_WAIT_SECONDS = 3.0
TERMINATION_GRACE_SECONDS = 60.0
CLOCK_SHIFTS_SECONDS = (-10 * 365 * 86400, -86400, -3600, -30, 30, 3600, 86400, 10 * 365 * 86400)
RING_SETTLE_SECONDS = 0.2
MOVE_CHANCE = 0.3
MOVED_SECONDS = 3.0
KEEP_SECONDS = 0.3
FILLING_FREE_BYTES = 100 << 20
"""Free space that is below the reserve of a large volume."""
OTHER_UID = 65534
"""A user ID that differs from the members' user."""
NEEDED_FILES = ("", "identity", "manifest.json", "wal", "backend")
"""The data directory itself, and the entries in it that a member requires to start."""


@dataclass
class Effects:
    """The active link rules of all faults, combined per direction."""

    links: Links
    lock: threading.Lock = field(default_factory=threading.Lock)
    active_rules: dict[tuple[int, int], list[Rule]] = field(default_factory=lambda: defaultdict(list))

    @contextmanager
    def applied(self, pairs: list[tuple[int, int]], rule: Rule) -> Iterator[None]:
        """Adds a rule to these directions for the duration of the block. Other active rules still apply."""
        with self.lock:
            for pair in pairs:
                self.active_rules[pair].append(rule)
            self._update_links(pairs)
        try:
            yield
        finally:
            with self.lock:
                for pair in pairs:
                    self.active_rules[pair].remove(rule)
                self._update_links(pairs)

    def _update_links(self, pairs: list[tuple[int, int]]) -> None:
        for pair in pairs:
            self.links.set([pair], combine_rules(self.active_rules[pair]))


def combine_rules(rules: list[Rule]) -> Rule:
    """Combines several rules for one direction into a single rule."""
    rates = [one.bytes_per_second for one in rules if one.bytes_per_second]
    return (
        Rule(
            cut=any(one.cut for one in rules),
            reset=any(one.reset for one in rules),
            delay_ms=sum(one.delay_ms for one in rules),
            loss=max(one.loss for one in rules),
            bytes_per_second=min(rates, default=0),
        )
        if rules
        else NO_FAULT
    )


@contextmanager
def inaccessible(place: Path, rng: random.Random) -> Iterator[None]:
    """Makes a file or directory tree inaccessible for the duration of the block, by changing its owner or mode."""
    places = [place, *place.rglob("*")]
    before = [(one, one.stat()) for one in places]
    stranger = os.geteuid() == 0 and rng.random() < 0.5
    for one in reversed(places):
        if stranger:
            os.chown(one, OTHER_UID, OTHER_UID)
        one.chmod((0o700 if one.is_dir() else 0o600) if stranger else 0)
    try:
        yield
    finally:
        for one, had in before:
            if stranger:
                os.chown(one, had.st_uid, had.st_gid)
            one.chmod(stat.S_IMODE(had.st_mode))


class Injector:
    """Injects the faults of one round into a cluster, and tracks which faults are active."""

    def __init__(self, cluster: ChaosCluster, record: Record, copies: Copies, watcher: type[Watcher] = Watcher) -> None:
        self._cluster, self._copies = cluster, copies
        self._large = LargeValues(cluster, record, watcher)
        self._effects = Effects(cluster.links)
        self._lock = threading.Lock()
        self._ring = threading.Lock()
        self.injected_faults: list[InjectedFault] = []
        self._must_not_exit: set[str] = set()
        """The members whose processes hold the last copy of a file. Failing flushes spare them."""
        self.skipped = 0
        self.ended = 0
        """Number of times that a member exited because of a disk fault."""
        self.problems: list[str] = []
        self._heal = threading.Event()
        self._finished = threading.Event()
        self._threads: list[threading.Thread] = []
        self._handlers: dict[Kind, Callable[[PlannedFault, random.Random], None]] = {
            Kind.KILL_ONE: self._kill,
            Kind.KILL_SEVERAL: self._kill,
            Kind.KILL_ALL: self._kill,
            Kind.TERMINATE: self._terminate,
            Kind.STOP_LEADER: self._stop_leader,
            Kind.STOP_FOLLOWERS: self._stop_followers,
            Kind.DISK_FULL: self._disk,
            Kind.DISKS_FILL: self._disk,
            Kind.DISK_SLOW: self._disk,
            Kind.DISK_FAILING: self._disk,
            Kind.DISK_STALLED: self._disk,
            Kind.LINK_CUT: self._cut,
            Kind.LINK_ONE_WAY: self._cut,
            Kind.LINK_RESET: self._cut,
            Kind.LINK_SLOW: self._degrade_links,
            Kind.LINK_LOSSY: self._degrade_links,
            Kind.RING_LOST: self._lose_ring,
            Kind.DAMAGE: self._damage,
            Kind.FILES_DELETED: self._delete_files,
            Kind.DISPUTE: self._dispute,
            Kind.CLOCK: self._shift_clock,
            Kind.IDLE_CONNECTIONS: self._hold_connections,
            Kind.STALLED_SENDERS: self._hold_connections,
            Kind.WATCHERS_STOPPED: self._write_large_values,
            Kind.LARGE_VALUES: self._write_large_values,
            Kind.CERTIFICATES: self._renew_certificates,
            Kind.FILES_CLOSED: self._close_files,
            Kind.KILL_COPIERS: self._kill_copiers,
        }

    # -- the round -----------------------------------------------------------------------------------------------------

    def run(self, planned: list[PlannedFault], seconds: float) -> None:
        """Injects the planned faults. Returns after `seconds`, once all faults are healed."""
        self._heal.clear()
        self._finished.clear()
        began = time.monotonic()
        keeper = threading.Thread(target=self._keep_running, daemon=True)
        keeper.start()
        for one in planned:
            time.sleep(max(0.0, began + one.at_seconds - time.monotonic()))
            thread = threading.Thread(target=self._do, args=(one,), daemon=True)
            thread.start()
            self._threads.append(thread)
        time.sleep(max(0.0, began + seconds - time.monotonic()))
        self._heal.set()
        for thread in self._threads:
            thread.join(400)
            assert not thread.is_alive(), "a fault was not healed"
        self._threads.clear()
        self._finished.set()
        keeper.join()
        self._restart_exited()

    def _do(self, planned: PlannedFault) -> None:
        try:
            self._handlers[planned.kind](planned, random.Random(planned.seed))
        except Exception as error:
            with self._lock:
                self.problems.append(f"{planned.kind}: {type(error).__name__}: {error}")

    @contextmanager
    def _active_fault(self, kind: Kind, detail: str = "", *members: ChaosMember) -> Iterator[InjectedFault]:
        """Records a fault as active for the duration of the block."""
        struck = InjectedFault(kind, time.monotonic(), detail=detail, members=tuple(one.name for one in members))
        with self._lock:
            self.injected_faults.append(struck)
        try:
            yield struck
        finally:
            struck.ended = time.monotonic()

    def _hold_fault(self, planned: PlannedFault) -> None:
        self._heal.wait(planned.seconds)

    def last_healed(self, began: float) -> float:
        """Returns when the last fault was healed. A pending replacement affects only one member and is ignored."""
        ends = (one.ended for one in self.injected_faults if one.kind is not Kind.RING_LOST)
        return max(ends, default=began)

    # -- members that exit on their own --------------------------------------------------------------------------------

    def _keep_running(self) -> None:
        """Restarts members that exit on their own, as Kubernetes would. Only a disk fault is a valid reason to exit.

        Runs until the last fault is healed, because a member may be needed for the quorum that replaces another.
        """
        while not self._finished.wait(KEEP_SECONDS):
            self._restart_exited()

    def _restart_exited(self) -> None:
        for member in list(self._cluster.members):
            if not member.busy.acquire(blocking=False):
                continue
            try:
                if not member.running and not member.gone:
                    self._check_exit(member)
                    member.start()
            finally:
                member.busy.release()

    def _check_exit(self, member: ChaosMember) -> None:
        assert member.process is not None
        code = member.process.returncode
        if code in (EXIT_UNUSABLE, EXIT_FAILED) and member.disk is not None and member.disk.had_recent_fault():
            self.ended += 1
            release = " of the previous release" * member.setup.previous_release
            print(f"{member.name}{release} exited with {code} after a disk fault: {member.log_text()[-300:]!r}")
            return
        with self._lock:
            self.problems.append(f"{member.name} ended with {code}: {member.log_text()[-600:]}")

    # -- targets -------------------------------------------------------------------------------------------------------

    def _take(self, stack: ExitStack, members: list[ChaosMember], count: int) -> list[ChaosMember]:
        """Locks up to `count` running members for a process fault."""
        taken = []
        for member in members:
            if len(taken) == count:
                break
            if member.busy.acquire(blocking=False):
                if member.running and not member.gone:
                    stack.callback(member.busy.release)
                    taken.append(member)
                else:  # a locked member would not be restarted
                    member.busy.release()
        if not taken:
            self._skip()
        return taken

    def _skip(self) -> None:
        with self._lock:
            self.skipped += 1

    def _shuffled(self, rng: random.Random) -> list[ChaosMember]:
        members = list(self._cluster.members)
        rng.shuffle(members)
        return members

    def _find_leader(self) -> ChaosMember | None:
        end = time.monotonic() + LEADER_WAIT_SECONDS
        while time.monotonic() < end:
            if (leader := self._cluster.leader()) is not None:
                return leader
        return None

    # -- processes -----------------------------------------------------------------------------------------------------

    def _kill(self, planned: PlannedFault, rng: random.Random) -> None:
        size = len(self._cluster.members)
        counts = {Kind.KILL_ONE: 1, Kind.KILL_ALL: size}
        count = counts.get(planned.kind) or rng.randint(2, max(2, size - 1))
        with ExitStack() as stack:
            members = self._take(stack, self._shuffled(rng), count)
            if not members:
                return
            with self._active_fault(planned.kind, " ".join(one.name for one in members)):
                for member in members:
                    member.signal(9)
                for member in members:
                    member.kill()
                self._hold_fault(planned)
                for member in members:
                    member.start()

    def _terminate(self, planned: PlannedFault, rng: random.Random) -> None:
        """Sends SIGTERM to one member or to all. Each must exit within a pod's grace period."""
        with ExitStack() as stack:
            members = self._take(stack, self._shuffled(rng), rng.choice((1, 1, len(self._cluster.members))))
            if not members:
                return
            with self._active_fault(planned.kind, " ".join(one.name for one in members), *members):
                for member in members:
                    member.signal(signal.SIGTERM)
                for member in members:
                    # A member that has only just started may not have its signal handler yet.
                    if member.wait(TERMINATION_GRACE_SECONDS) not in (0, -signal.SIGTERM):
                        self._check_exit(member)
                self._hold_fault(planned)
                for member in members:
                    member.start()

    def _kill_copiers(self, planned: PlannedFault, _rng: random.Random) -> None:
        with self._copies.lock, self._active_fault(planned.kind):
            self._copies.kill()
            self._hold_fault(planned)
            self._copies.start()

    def _stop_leader(self, planned: PlannedFault, _rng: random.Random) -> None:
        leader = self._find_leader()
        with ExitStack() as stack:
            for member in self._take(stack, [] if leader is None else [leader], 1):
                with self._active_fault(planned.kind, member.name):
                    self._freeze([member], planned)

    def _stop_followers(self, planned: PlannedFault, rng: random.Random) -> None:
        leader = self._cluster.leader()
        followers = [one for one in self._shuffled(rng) if one is not leader]
        with ExitStack() as stack:
            members = self._take(stack, followers, rng.randint(1, max(1, len(followers) // 2)))
            if members:
                with self._active_fault(planned.kind, " ".join(one.name for one in members)):
                    self._freeze(members, planned)

    def _freeze(self, members: list[ChaosMember], planned: PlannedFault) -> None:
        for member in members:
            member.freeze()
        self._hold_fault(planned)
        for member in members:
            member.thaw()

    # -- links ---------------------------------------------------------------------------------------------------------

    def long_round_trips(self) -> AbstractContextManager[None]:
        """Applies the epoch's round-trip time to the links of the current members. It does not count as a fault."""
        pairs = list(permutations((one.number for one in self._cluster.members), 2))
        return self._effects.applied(pairs, self._distance)

    @property
    def _distance(self) -> Rule:
        return Rule(delay_ms=self._cluster.epoch.round_trip_ms / 2)

    def has_link_fault(self, pair: tuple[int, int]) -> bool:
        """Returns whether a fault affects the direction from one member to another."""
        with self._effects.lock:
            return any(rule != self._distance for rule in self._effects.active_rules[pair])

    def _cut(self, planned: PlannedFault, rng: random.Random) -> None:
        """Partitions one or more members from the rest, cuts one direction, or resets and refuses connections."""
        numbers = [one.number for one in self._shuffled(rng)]
        if planned.kind is Kind.LINK_ONE_WAY:
            alone, others = numbers[0], numbers[1:]
            some = others if rng.random() < 0.5 else others[:1]
            pairs = [(alone, one) for one in some] if rng.random() < 0.5 else [(one, alone) for one in some]
        else:
            split = rng.randint(1, max(1, len(numbers) // 2))
            pairs = [(a, b) for a in numbers[:split] for b in numbers[split:]]
            pairs += [(b, a) for a, b in pairs]
        rule = Rule(reset=True) if planned.kind is Kind.LINK_RESET else Rule(cut=True)
        with self._active_fault(planned.kind, str(pairs)), self._effects.applied(pairs, rule):
            self._hold_fault(planned)

    def _degrade_links(self, planned: PlannedFault, rng: random.Random) -> None:
        numbers = [one.number for one in self._cluster.members]
        pairs = [(a, b) for a in numbers for b in numbers if a != b]
        chosen = rng.sample(pairs, rng.randint(1, len(pairs)))
        if planned.kind is Kind.LINK_SLOW:
            rule = Rule(delay_ms=rng.uniform(5, 400), bytes_per_second=rng.choice((0, 64 << 10, 1 << 20)))
        else:
            rule = Rule(loss=rng.uniform(0.02, 0.5))
        with self._active_fault(planned.kind, f"{len(chosen)} directions, {rule}"), self._effects.applied(chosen, rule):
            self._hold_fault(planned)

    # -- disks, log buffers, clocks ------------------------------------------------------------------------------------

    def _disk(self, planned: PlannedFault, rng: random.Random) -> None:
        """Applies the same disk fault to one, several or all members."""
        members = self._shuffled(rng)
        # Failing flushes are fatal to members whose log is on the disk, so a quorum of peers is spared.
        most = max(1, (len(members) - 1) // 2) if planned.kind is Kind.DISK_FAILING else len(members)
        if planned.kind is not Kind.DISKS_FILL:
            members = members[: rng.randint(1, most)]
        trouble = {
            Kind.DISKS_FILL: DiskFault(free_bytes=FILLING_FREE_BYTES),
            Kind.DISK_FULL: DiskFault(free_bytes=rng.choice((0, 4096, 100_000)), permits_exit=True),
            Kind.DISK_SLOW: DiskFault(flush_ms=rng.choice((5, 50, 500))),
            Kind.DISK_FAILING: DiskFault(fail_flushes=rng.choice((1, 2, 1000)), permits_exit=True),
            Kind.DISK_STALLED: DiskFault(stalled=True),
        }[planned.kind]
        with ExitStack() as stack:
            detail = f"{' '.join(one.name for one in members)} {trouble}"
            stack.enter_context(self._active_fault(planned.kind, detail, *members))
            for member in members:
                if member.disk is not None and not (trouble.fail_flushes and member.name in self._must_not_exit):
                    stack.enter_context(member.disk.inject(trouble))
            self._hold_fault(planned)

    def _lose_ring(self, planned: PlannedFault, rng: random.Random) -> None:
        """Kills a member and deletes its log buffer. The member must refuse to start, and is then replaced.

        A member that is killed between two generations has its whole log on disk and must start (row 8).
        """
        if not self._ring.acquire(blocking=False):
            self._skip()
            return
        with ExitStack() as stack:
            stack.callback(self._ring.release)
            for member in self._take(stack, [one for one in self._shuffled(rng) if one.ring is not None], 1):
                with self._active_fault(planned.kind, member.name) as struck:
                    member.kill()
                    manifest = read_manifest(member.data_dir)
                    assert member.ring is not None and manifest is not None
                    struck.detail += f", manifest {manifest.state}"
                    shutil.rmtree(member.ring)
                    member.ring.mkdir()
                    self._hold_fault(planned)
                    if manifest.state is State.DIRTY:
                        self._expect_refusal(member, "without its ring", EXIT_ABSENT)
                        self._cluster.replace(member)
                    else:
                        member.start()

    def _damage(self, planned: PlannedFault, rng: random.Random) -> None:
        """Damages a page of a running or killed member. Meanwhile, all others but one may get a damaged record."""
        if not self._ring.acquire(blocking=False):
            self._skip()
            return
        with ExitStack() as stack:
            stack.callback(self._ring.release)
            protected = [one for one in self._shuffled(rng) if "checksums_stored 1.0" in one.get("/metrics")[1]]
            victims = self._take(stack, protected, rng.randint(1, max(len(protected) - 1, 1)))
            if not victims:
                return
            if len(self._cluster.members) == 1:
                self._damage_only_member(planned, rng, victims[0])
                return
            names = ", ".join(one.name for one in victims)
            with self._active_fault(planned.kind, names, *victims) as struck, ExitStack() as damaged:
                with suppress(OSError, IndexError):  # The disk has another fault, or no page has changed.
                    earlier = data_file(victims[0]).read_bytes()
                    self._hold_fault(planned)
                    damaged.enter_context(may_restart_for_repair(*victims))
                    for member in victims:
                        rng.choice((member.kill, member.freeze))()
                    for member in victims[1:]:
                        intact = next(one for one in protected if one not in victims)
                        flip_shared_record(data_file(member), data_file(intact), rng)
                    struck.detail += f", {damage_page(victims[0], rng, earlier)}"
                for member in victims:
                    (member.thaw if member.running else member.start)()
                for member in reversed(victims):  # The first may need a snapshot from the others.
                    retry_until(
                        f"repair of {member.name}", partial(self._is_rewritten, member, victims), pause_seconds=0.5
                    )

    def _damage_only_member(self, planned: PlannedFault, rng: random.Random, member: ChaosMember) -> None:
        """Flips a bit under a running member. It is restored later, as the record may have no other copy (D24)."""
        file, flipped, original = data_file(member), b"", b""

        def is_healed() -> bool:
            member.freeze()
            with suppress(OSError):  # Repeated, because a commit may have been copying the damaged page.
                replace_bytes(file, flipped, original)
            member.thaw()
            return self._is_rewritten(member, [member])

        with self._active_fault(planned.kind, member.name, member), may_restart_for_repair(member):
            member.freeze()
            with suppress(OSError, IndexError):
                flipped, original = flip_shared_record(file, file, rng)
            member.thaw()
            if flipped:
                with suppress(grpc.RpcError):  # A defragmentation finds the damage.
                    self._is_rewritten(member, [])
                self._hold_fault(planned)
                retry_until(f"repair of {member.name}", is_healed, pause_seconds=0.5)

    def _is_rewritten(self, member: ChaosMember, victims: list[ChaosMember]) -> bool:
        """Defragments a member, which succeeds only once all of its data is intact. Restarts crashed `victims`."""
        for victim in victims:
            if not victim.running:
                if -victim.wait() not in CRASH_SIGNALS:
                    self._check_exit(victim)
                victim.start()
        with member.open_channel() as line:
            token = log_in(line, "root", CALL_SECONDS) if self._cluster.epoch.auth else ()
            MaintenanceStub(line).Defragment(DefragmentRequest(), metadata=token, timeout=HEAL_SECONDS)
        return True

    def _dispute(self, planned: PlannedFault, rng: random.Random) -> None:
        """Makes one member's data differ, and ends the dispute as a person would. No member is damaged meanwhile."""
        if not self._ring.acquire(blocking=False):
            self._skip()
            return
        members = self._shuffled(rng)
        with ExitStack() as stack, ExitStack() as taken:
            stack.callback(self._ring.release)
            for diverged in self._take(taken, members, 1):
                stack.enter_context(self._active_fault(planned.kind, diverged.name, *members))
                stack.enter_context(may_restart_for_repair(*members))
                self._copies.expects_dispute = True
                diverged.kill()
                data_faults.diverge(diverged, planned.seed.encode())
                diverged.start()
                taken.close()
                self._hold_fault(planned)
                retry_until("end of the dispute", partial(data_faults.settle_dispute, self._cluster), pause_seconds=0.5)

    def _delete_files(self, planned: PlannedFault, rng: random.Random) -> None:
        """Deletes files under one or all members, and kills the members once they have saved them."""
        if not self._ring.acquire(blocking=False):  # A repair or a dispute would restart a member.
            self._skip()
            return
        with ExitStack() as stack:
            stack.callback(self._ring.release)
            stack.callback(self._must_not_exit.clear)
            members = self._take(stack, self._shuffled(rng), rng.choice((1, len(self._cluster.members))))
            self._must_not_exit.update(member.name for member in members)
            recent = [
                one for one in self.injected_faults if not 0 < one.ended < time.monotonic() - RECENT_FAULT_SECONDS
            ]
            failing = {name for one in recent if one.kind is Kind.DISK_FAILING for name in one.members}
            members = [one for one in members if one.name not in failing and data_faults.has_all_files(one)]
            if not members:
                return
            struck = stack.enter_context(self._active_fault(planned.kind, "", *members))
            if rng.random() < MOVE_CHANCE and not any(one.setup.previous_release for one in members):
                struck.detail = "moved directories"
                self._move_directories(members)
                return
            before = [data_faults.deletions(member) for member in members]
            struck.detail = " ".join(data_faults.delete_files(member, rng) for member in members)
            for member, count in zip(members, before, strict=True):
                retry_until(f"saved files on {member.name}", partial(data_faults.has_saved, member, count))
            self._hold_fault(planned)
            for member in members:
                member.kill()
            for member in members:
                member.start()

    def _move_directories(self, members: list[ChaosMember]) -> None:
        """Moves data directories away and back. Only a member that was installing a snapshot may exit."""
        with ExitStack() as stack:
            for member in members:
                stack.enter_context(data_faults.moved_directory(member))
            time.sleep(MOVED_SECONDS)
        for member in members:
            if not member.running and "snapshot is installed" in member.log_text()[-2000:]:
                member.start()

    def _expect_refusal(self, member: ChaosMember, how: str, right: int) -> None:
        """Checks that the member refuses to start with exit code `right`.

        Retries if a disk fault can explain a different code.
        """
        while True:
            member.start()
            wait_until(f"end of {member.name} {how}", lambda: not member.running)
            code = member.wait()
            if code == right:
                return
            troubled = member.disk is not None and member.disk.had_recent_fault()
            assert troubled, f"{member.name} {how} ended with {code}: {member.log_text()[-600:]}"
            time.sleep(RING_SETTLE_SECONDS)

    def _shift_clock(self, planned: PlannedFault, rng: random.Random) -> None:
        members = self._shuffled(rng)[: rng.randint(1, len(self._cluster.members))]
        shifts = {one.name: rng.choice(CLOCK_SHIFTS_SECONDS) for one in members}
        with self._active_fault(planned.kind, str(shifts)):
            for member in members:
                member.shift_clock(shifts[member.name])
            self._hold_fault(planned)
            for member in members:
                member.shift_clock(0)

    # -- faults that clients cause -------------------------------------------------------------------------------------

    def _hold_connections(self, planned: PlannedFault, rng: random.Random) -> None:
        member = next((one for one in self._shuffled(rng) if one.running), self._cluster.members[0])
        connect = stalled_senders if planned.kind is Kind.STALLED_SENDERS else idle_connections
        # Opening the connections takes seconds, and already affects other clients.
        with self._active_fault(planned.kind, member.name) as struck, connect(member) as made:
            struck.detail += f", {made} connections"
            if made:
                self._hold_fault(planned)
        if not made:  # A fault without an effect must not explain a failed request.
            with self._lock:
                self.injected_faults = [one for one in self.injected_faults if one is not struck]
            self._skip()

    def _write_large_values(self, planned: PlannedFault, _rng: random.Random) -> None:
        if not self._large.lock.acquire(blocking=False):
            self._skip()
            return
        enough = threading.Event()
        timer = threading.Timer(planned.seconds, enough.set)
        timer.start()
        stopped = planned.kind is Kind.WATCHERS_STOPPED
        watched = self._large.watch_with_paused_readers if stopped else self._large.watch_from_first_revision
        try:
            with self._active_fault(planned.kind) as struck:
                struck.detail = watched(planned.seed, enough)
        finally:
            timer.cancel()
            self._large.lock.release()

    # -- files ---------------------------------------------------------------------------------------------------------

    def _renew_certificates(self, planned: PlannedFault, rng: random.Random) -> None:
        """Renews certificates, and checks that the client and peer ports soon present them on new connections.

        No member is locked during the wait, because a member that exits after a disk fault must be restarted.
        """
        certificates = self._cluster.certificates
        assert certificates is not None
        with ExitStack() as standing:
            with ExitStack() as taken:
                members = self._take(taken, self._shuffled(rng), rng.randint(1, len(self._cluster.members)))
                if not members:
                    return
                standing.enter_context(self._active_fault(planned.kind, " ".join(one.name for one in members)))
                for member in members:
                    certificates.renew(member.name, host_name(member.number))
                self._hold_fault(planned)
            for member in members:
                ports = (("127.0.0.1", member.client_port), (listen_host(member.number), member.peer_port))
                for port in ports:
                    retry_until(
                        f"new certificate of {member.name} at {port}",
                        lambda m=member, port=port: (  # type: ignore[misc]
                            m.gone or certificates.presents_newest(m.name, port, host_name(m.number))
                        ),
                    )

    def _close_files(self, planned: PlannedFault, rng: random.Random) -> None:
        """Checks that a member refuses to start without access to its files, and loses no data once access returns."""
        with ExitStack() as stack:
            for member in self._take(stack, self._shuffled(rng), 1):
                name = rng.choice(NEEDED_FILES)
                place = (member.folder if name == "wal" and member.setup.wal_dir else member.data_dir) / name
                with self._active_fault(planned.kind, f"{member.name}, {place.name}"):
                    member.kill()
                    with inaccessible(place, rng):
                        self._hold_fault(planned)
                        self._expect_refusal(member, "without the right to its files", EXIT_UNUSABLE)
                    member.start()
