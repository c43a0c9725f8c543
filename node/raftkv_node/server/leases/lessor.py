"""Tracks lease expiry. Only the leader does so, and its decisions take effect through the log.

**Lease time** is monotonic time without the gaps in which no keep-alive could be answered. It is paused while the
leader cannot confirm its quorum, and while its process is stalled. After each such gap, and after an election, all
leases get one extra election timeout so that clients can reconnect. A lease may therefore outlive its TTL, but it never
expires early. `docs/internals/leases.md` has the rules (E1 to E7).

Leases are grouped by expiry into slots of lease time. A keep-alive moves a lease to a later slot. When the quorum has
confirmed the leader at a point in time, the slots before that point have elapsed and their leases expire. Expiry goes
through the log at a limited rate, starting with the latest slot. A lock's lease thus does not wait behind a backlog of
a million overdue leases. A lease can still be renewed until its expiry is proposed.

A keep-alive needs no log entry, except for a long lease whose remaining TTL has been checkpointed (E6). It does
not wait for a long request either, unless an unapplied command names its lease (`Lessor.renew_ahead_of`).

An exception is fatal if it interrupts a change of lease time, the slots, the expiries or the checkpoints, because a
lease could then expire early or never (`runtime/interrupted_changes.py`). Any other fails only its keep-alives.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from math import ceil
from typing import Final, final

from raftkv_node.pb import rpc_pb2
from raftkv_node.raft.raft import Raft
from raftkv_node.raft.types import CONFIG, Entry
from raftkv_node.server.consensus.reads import Reads, Resume
from raftkv_node.server.consensus.writes import Writes
from raftkv_node.server.leases.rules import LeaseRuleViolation, Rule
from raftkv_node.server.runtime.faults import is_fatal
from raftkv_node.server.runtime.responses import Responses, Result
from raftkv_node.store import commands
from raftkv_node.store.errors import LEASE_NOT_FOUND, EtcdError
from raftkv_node.store.lease.apply import CHECKPOINT, LEADER_STAMP, SIGNED_LEASE_ID, named_leases
from raftkv_node.store.store import Store

SLOT_SECONDS: Final = 0.5
"""Granularity of lease expiry. It is also the interval at which the leader confirms its quorum."""
EXPIRIES_PER_SECOND: Final = 1000
"""Maximum number of leases that expire per second. The others wait."""
MAX_EXPIRING: Final = 500
"""Maximum number of expiries that are proposed but not applied. The others wait."""
KEYS_PER_TICK: Final = 5000
"""Maximum number of keys that expiries delete per heartbeat interval. The last lease's keys may exceed it."""
PLACED_PER_TURN: Final = 1000
"""Number of leases that a new leader assigns to slots in one turn."""
CHECKPOINT_SECONDS: Final = 300
"""A lease's remaining TTL is checkpointed once it is below the last known value by this much, and by at least an eighth
of the granted TTL."""
CHECKPOINT_SCAN_PER_TICK: Final = 2000
"""Number of leases per heartbeat interval that are examined for a due checkpoint."""
PENDING_RENEWAL_SECONDS: Final = 0.5
"""Maximum time that a keep-alive waits for an expiry or a checkpoint to be applied. After that it must be retried."""
SEARCHED_ITEMS_PER_TICK: Final = 5000
"""Number of unapplied entries and commands that are searched for leases in one heartbeat interval."""
UNDECIDED: Final = -1
"""Replaces the TTL of a lease whose keep-alive must be retried, because it depends on an unapplied command."""

Done = Callable[[], None]
Renewed = Callable[[list[int] | Exception | None], None]
"""Callback that receives each lease's granted TTL in seconds, 0 for a lease that does not exist, or `UNDECIDED`. It
receives None if the whole renewal must be retried, for example because this member is no longer the leader. It
receives an exception that has prevented the response, unless that is fatal."""


@final
class _Renewal:
    """Keep-alives that wait for the quorum's confirmation. It is called like any read that waits."""

    def __init__(self, leases: Sequence[int], resume: Resume) -> None:
        self.leases: Final = leases
        self._resume: Final = resume

    def __call__(self, error: EtcdError | None) -> None:
        self._resume(error)


def _renews_other_than(named: set[int], resume: object) -> bool:
    return isinstance(resume, _Renewal) and not named.issuperset(resume.leases)


@final
class _UnappliedLeases:
    """Finds the leases that committed but unapplied entries may grant, delete or checkpoint.

    Each entry is searched once, so the search catches up with a backlog of any length.
    """

    def __init__(self) -> None:
        self.searched_index = 0
        """The index up to which the entries are searched."""
        self._found: deque[tuple[int, list[int]]] = deque()
        """The index and the leases of each searched entry that names any."""

    def forget(self, applied_index: int) -> None:
        """Drops the results for entries that are applied."""
        while self._found and self._found[0][0] <= applied_index:
            self._found.popleft()

    def search(self, unapplied: Sequence[tuple[Entry, float]]) -> set[int]:
        """Continues the search, and returns the leases that the entries up to `searched_index` name."""
        items = 0
        for entry, _ in unapplied:
            if entry.index <= self.searched_index:
                continue
            if items >= SEARCHED_ITEMS_PER_TICK:
                break
            self.searched_index = entry.index
            items += 1
            if entry.type != CONFIG and any(commands.contains_kind(entry.data, kind) for kind in commands.LEASE_KINDS):
                batch = commands.decode_batch(entry.data, skip_compressed=True)
                leases: list[int] = []
                for kind, payload in zip(batch.kinds, batch.payloads, strict=True):
                    if kind in commands.LEASE_KINDS:
                        leases.extend(named_leases(kind, payload))
                self._found.append((entry.index, leases))
                items += len(batch.kinds) + len(leases)
        named: set[int] = set()
        for _index, found in self._found:
            named.update(found)
        return named


class Lessor:
    """Expires and renews leases while this member is the leader. Runs on the event loop thread."""

    def __init__(
        self,
        store: Store,
        raft: Raft,
        reads: Reads,
        writes: Writes,
        answers: Responses,
        *,
        tick_seconds: float,
        election_seconds: float,
    ) -> None:
        self._store = store
        self._raft = raft
        self._reads = reads
        self._writes = writes
        self._answers = answers
        self._expiries_per_tick = max(1, round(EXPIRIES_PER_SECOND * tick_seconds))
        self._election_seconds = election_seconds
        self._max_gap_seconds = election_seconds + SLOT_SECONDS
        """Longest interval that does not count as a gap. A leader that has its quorum and is not stalled is confirmed
        more often."""
        self._term = 0
        """The term in which this member is the leader and manages the leases. 0 if it does not manage them."""
        self._since = 0.0
        """Time at which this member started to manage the leases. Their TTLs are counted from this time at the
        earliest."""
        self._paused_seconds = 0.0
        """Total time for which lease time has been paused, including the extra election timeouts."""
        self._counted_until = 0.0
        """Time up to which lease time is accounted for: either the quorum confirmed this leader, or lease time was
        paused."""
        self._is_in_gap = False
        """Whether lease time is paused until the next successful quorum check."""
        self._confirmation_sent_at = 0.0
        self._confirming = False
        self._suspended = False
        """Whether lease expiry is suspended (see `store/apply/replica_cluster.py`)."""
        self._now = 0.0
        """The latest time that a caller has passed in."""
        self._last_elapsed_slot = 0
        """The last slot that has elapsed. It never decreases within a term, so no lease is put into a slot that is
        expiring."""
        self._elapsed_slots: list[int] = []
        """Elapsed slots that held leases, with the latest at the end."""
        self._slots: dict[int, dict[int, None]] = {}
        self._slot_of: dict[int, int] = {}
        self._unplaced: list[int] = []
        """Leases that the new leader has not yet assigned to a slot."""
        self._expiring: set[int] = set()
        """Leases whose expiry is proposed. They cannot be renewed in this term (E2)."""
        self._checkpointing: set[int] = set()
        """Leases with a TTL checkpoint that is proposed but not yet applied."""
        self._pending_renewals: list[tuple[Sequence[int], Renewed, float]] = []
        """Keep-alives that wait for a proposed expiry or checkpoint, with the time at which each began to wait."""
        self._recheck_renewals = False
        self._unapplied = _UnappliedLeases()
        self._named_ahead: set[int] | None = None
        """The leases that unapplied commands name, while `renew_ahead_of` resumes keep-alives. Otherwise None."""
        self._retries: list[tuple[int, bytes, Done]] = []
        """Commands that may have been lost. They are proposed again at the next tick."""
        self._sweep: Iterator[int] = iter(())
        self.expired_total = 0
        """Number of leases that this member has expired."""
        self.renewed_total = 0

    # -- leadership ----------------------------------------------------------------------------------------------------

    def leads(self, now: float) -> bool:
        """Returns True if this member is the leader and manages the leases. Starts or stops managing them as needed.

        In a replica cluster, no member manages leases. Their TTLs restart when that cluster is opened.
        """
        raft = self._raft
        before, self._now = self._now, max(now, self._now)
        leads = raft.is_leader and not self._store.follows
        if leads and raft.term == self._term:
            if now - before > self._max_gap_seconds:
                self._pause(now - before, now)
            # `_counted_until` lags by up to two quorum checks even without a gap.
            elif now - self._counted_until > (0.0 if self._is_in_gap else 2 * self._max_gap_seconds):
                self._continue_gap(now)
            return True
        if self._term:
            self._resign()
        if leads:
            self._begin(now)
        return leads

    def _begin(self, now: float) -> None:
        """Starts managing the leases. All TTLs restart, with one extra election timeout to find this leader (E4)."""
        leases = self._store.leases
        self._term = self._raft.term
        self._since = self._confirmation_sent_at = now
        self._paused_seconds = 0.0
        self._pause(0.0, now)
        self._last_elapsed_slot = self._slot_at(now)
        self._unplaced = list(leases.ttls)
        leases.changed = []

    def _resign(self) -> None:
        self._term = 0
        self._confirming = False
        self._slots, self._slot_of, self._unplaced, self._elapsed_slots = {}, {}, [], []
        self._expiring, self._checkpointing, self._sweep = set(), set(), iter(())
        self._retries = []
        self._store.leases.changed = None
        pending, self._pending_renewals = self._pending_renewals, []
        for _, answer, _ in pending:
            answer(None)

    @property
    def knows_leader(self) -> bool:
        """Whether a leader is known."""
        return self._raft.leader_id != 0

    # -- lease time ---------------------------------------------------------------------------------------------------

    def _pause(self, gap_seconds: float, now: float) -> None:
        """Excludes a gap that ends at `now` from lease time, and extends all leases by one election timeout (E4)."""
        self._paused_seconds += gap_seconds + self._election_seconds
        self._counted_until, self._is_in_gap = now, False

    def _continue_gap(self, now: float) -> None:
        """Excludes a gap while it lasts. Otherwise its end would add the whole gap to a lease that was just renewed."""
        self._paused_seconds += now - self._counted_until
        self._counted_until, self._is_in_gap = now, True

    def _slot_at(self, now: float) -> int:
        """Returns the last slot that has elapsed at `now`."""
        return int((now - self._paused_seconds) // SLOT_SECONDS)

    def _place(self, lease: int, end: float) -> None:
        """Moves a lease to the slot for lease time `end`, unless it is already in that slot or a later one."""
        if lease in self._expiring:
            raise LeaseRuleViolation(
                Rule.E2_ENDED_BY_THE_LOG, f"lease {lease:x} was renewed after its expiry was proposed"
            )
        slot = max(int(end // SLOT_SECONDS), self._last_elapsed_slot) + 1
        old = self._slot_of.get(lease)
        if old is not None:
            if old >= slot:
                return
            self._remove_from_slot(lease, old)
        self._slot_of[lease] = slot
        slot_leases = self._slots.get(slot)
        if slot_leases is None:
            self._slots[slot] = {lease: None}
        else:
            slot_leases[lease] = None

    def _remove_from_slot(self, lease: int, slot: int) -> None:
        """Removes a lease from its slot. A lease whose expiry is proposed has already left the slot."""
        slot_leases = self._slots.get(slot)
        if slot_leases is not None:
            slot_leases.pop(lease, None)
            if not slot_leases:
                del self._slots[slot]

    def remaining_seconds(self, lease: int, now: float) -> float:
        """Returns an upper bound on a lease's remaining time. The lease expires within `SLOT_SECONDS` of it."""
        leases = self._store.leases
        ttl = leases.ttls[lease]
        slot = self._slot_of.get(lease)
        if slot is None:
            return float(leases.remaining.get(lease, ttl))
        return max(0.0, min(ttl, slot * SLOT_SECONDS - (now - self._paused_seconds)))

    def remaining_ttl(self, lease: int, now: float) -> int:
        """Returns a lease's remaining TTL in whole seconds, as it is reported to clients."""
        self._sync_with_store(now)  # the lease may have expired and been granted again since the last tick
        return int(max(0.0, self.remaining_seconds(lease, now) - SLOT_SECONDS / 2))

    def by_expiry(self, now: float) -> list[int]:
        """Returns all lease IDs in order of expiry, earliest first. It only copies lists, which is fast."""
        self._sync_with_store(now)
        ttls = self._store.leases.ttls
        if not self._term or self._unplaced:
            return list(ttls)  # The order is unknown in a replica cluster, and for a moment after an election.
        ordered = [lease for lease in self._expiring if lease in ttls]
        for slot in sorted(self._slots):
            ordered += self._slots[slot]
        # The counts differ only in rare cases, for example after an expiry that had no effect.
        return ordered if len(ordered) == len(ttls) else list(ttls)

    # -- event loop ----------------------------------------------------------------------------------------------------

    def tick(self, now: float) -> None:
        """Confirms the quorum, and proposes due expiries and checkpoints. Called once per heartbeat interval."""
        self._unapplied.forget(self._store.applied_index)
        was_suspended, self._suspended = self._suspended, self._store.following.suspends_lease_expiry
        if was_suspended and not self._suspended and self._term:
            self._resign()  # expiry is no longer suspended, so all leases restart with their full TTL
        if not self.leads(now):
            return
        leases = self._store.leases
        self._sync_with_store(now)
        retries, self._retries = self._retries, []
        for kind, payload, done in retries:
            self._propose(kind, payload, done, now)
        while self._pending_renewals and now - self._pending_renewals[0][2] >= PENDING_RENEWAL_SECONDS:
            self._pending_renewals.pop(0)[1](None)
        if not leases.ttls:
            return
        # A check at any other moment of the slot would delay its leases by up to another slot.
        has_slot_ended = self._slot_at(now) > self._slot_at(self._confirmation_sent_at)
        if has_slot_ended and not self._confirming:
            self._confirming, self._confirmation_sent_at = True, now
            self._reads.add(partial(self._quorum_confirmed, self._term, now), now)
        if self._suspended:
            return
        if self._elapsed_slots:
            self._expire_batch(now)
        self._checkpoint_batch(now)

    def _propose(self, kind: int, payload: bytes, done: Done, now: float) -> None:
        """Proposes a lease command, retries it until its outcome is known, and then calls `done`.

        No other command about these leases may be proposed before that, because this one may still be applied. E3 makes
        a duplicate harmless.
        """
        term = self._term

        def answered(answer: Result) -> None:
            if term != self._term:
                return
            if isinstance(answer, EtcdError) and answer != LEASE_NOT_FOUND:
                self._retries.append((kind, payload, done))
                return
            done()
            self._recheck_renewals = True

        call = self._answers.expect(answered)
        self._answers.errors(self._writes.accept(kind, [call], [payload], now))

    def _decided(self) -> bytes:
        """Returns the prefix of a lease command: the term and the applied index at which it was decided."""
        return LEADER_STAMP.pack(self._term, self._store.applied_index)

    def _sync_with_store(self, now: float) -> None:
        """Updates the slots for leases that were granted or deleted. A new lease's TTL is counted from `now`."""
        leases = self._store.leases
        ttls = leases.ttls
        if not (self._slot_of or self._unplaced):
            self._is_in_gap = False  # No lease existed, so there is no gap to account for.
            self._counted_until = self._confirmation_sent_at = now
            self._last_elapsed_slot = max(self._last_elapsed_slot, self._slot_at(now))
        if not leases.changed:
            return
        changed, leases.changed = leases.changed, []
        for lease in changed:
            self._expiring.discard(lease)  # any lease whose expiry was proposed is gone, or its ID was granted again
            slot = self._slot_of.pop(lease, None)
            if slot is not None:
                self._remove_from_slot(lease, slot)
            ttl = ttls.get(lease)
            if ttl is not None:
                self._place(lease, now - self._paused_seconds + ttl)

    def advance(self) -> bool:
        """Resumes waiting keep-alives, and assigns a new leader's leases to slots. Returns True if work remains."""
        if self._recheck_renewals:
            self._recheck_renewals = False
            pending, self._pending_renewals = self._pending_renewals, []
            for leases, answer, _ in pending:
                self._resume_renewal(self._term, leases, answer, None)
        return bool(self._unplaced) and self._store.applied_term == self._term and self._place_batch()

    def _place_batch(self) -> bool:
        """Assigns the next batch of a new leader's leases to slots. Returns True if more remain.

        The leader must first have applied an entry of its own term, because an older entry may still raise a lease's
        remaining TTL (E6).
        """
        leases, placed = self._store.leases, self._slot_of
        batch = self._unplaced[-PLACED_PER_TURN:]
        del self._unplaced[-PLACED_PER_TURN:]
        for lease in batch:
            ttl = leases.ttls.get(lease)
            if ttl is not None and lease not in placed:
                self._place(lease, self._since + leases.remaining.get(lease, ttl))
        return bool(self._unplaced)

    def _quorum_confirmed(self, term: int, sent_at: float, error: EtcdError | None) -> None:
        """Handles the result of a quorum check. On success, lease time advances to `sent_at`."""
        if term != self._term:
            return
        self._confirming = False
        if error is not None or not self._still_leads(term):
            return
        passed = sent_at - self._counted_until
        if self._is_in_gap:
            self._pause(0.0, self._counted_until)
        elif passed > self._max_gap_seconds:
            self._pause(passed, sent_at)
        self._counted_until = max(self._counted_until, sent_at)
        past = max(self._last_elapsed_slot, self._slot_at(sent_at))
        self._elapsed_slots += [slot for slot in range(self._last_elapsed_slot + 1, past + 1) if slot in self._slots]
        self._last_elapsed_slot = past

    def _still_leads(self, term: int) -> bool:
        """Returns True if this member has been the leader, and has managed the leases, without a break in `term`."""
        return self._raft.is_leader and self._raft.term == term == self._term

    # -- expiry --------------------------------------------------------------------------------------------------------

    def _expire_batch(self, now: float) -> None:
        """Proposes the expiry of overdue leases within the rate limits, the most recently overdue first."""
        if self._store.alarms.is_active(rpc_pb2.CORRUPT):
            return  # the data must not change until an administrator has investigated
        leases = self._store.leases
        budget, keys = min(self._expiries_per_tick, MAX_EXPIRING - len(self._expiring)), KEYS_PER_TICK
        batch = []
        while self._elapsed_slots and budget > 0 and keys > 0:
            slot = self._elapsed_slots[-1]
            slot_leases = self._slots.get(slot)
            if slot_leases is None:
                self._elapsed_slots.pop()
                continue
            if slot > self._slot_at(now):
                break  # lease time was paused since the slot elapsed, which extended all leases
            lease, _ = slot_leases.popitem()
            if not slot_leases:
                del self._slots[slot]
            budget -= 1
            keys -= leases.count_keys(lease)
            batch.append(lease)
        self._expiring.update(batch)
        decided = self._decided()
        for lease in batch:
            self._propose(
                commands.LEASE_EXPIRE, decided + SIGNED_LEASE_ID.pack(lease), partial(self._expired, lease), now
            )

    def _expired(self, lease: int) -> None:
        """Records that the expiry of a lease, which deletes its keys, has been applied."""
        self._expiring.discard(lease)
        self.expired_total += 1

    # -- keep-alives --------------------------------------------------------------------------------------------------

    def renew(self, leases: Sequence[int], now: float, answer: Renewed) -> None:
        """Renews the leases from `now`, and calls `answer` once a quorum has confirmed this leader after that (E5)."""
        if not self.leads(now):
            answer(None)
            return
        ttls, expiring = self._store.leases.ttls, self._expiring
        begin = now - self._paused_seconds
        for lease in leases:
            ttl = ttls.get(lease)
            if ttl is not None and lease not in expiring:
                self._place(lease, begin + ttl)
        self._reads.add(_Renewal(leases, partial(self._resume_renewal, self._term, leases, answer)), now)

    def renew_ahead_of(self, unapplied: Sequence[tuple[Entry, float]]) -> None:
        """Answers the confirmed keep-alives whose leases are not named in the committed entries that await apply.

        Applying those entries would not change the responses, so a long request does not have to delay them.
        """
        if not (self._term and self._reads.waiting):
            return
        named = self._unapplied.search(unapplied)
        self._named_ahead = named
        self._reads.serve_ahead(self._unapplied.searched_index, partial(_renews_other_than, named))
        self._named_ahead = None

    def _resume_renewal(self, term: int, leases: Sequence[int], answer: Renewed, error: EtcdError | None) -> None:
        try:
            self._renewed(term, leases, answer, error)
        except Exception as fault:
            if is_fatal(fault):
                raise
            answer(fault)

    def _renewed(self, term: int, leases: Sequence[int], answer: Renewed, error: EtcdError | None) -> None:
        if error is not None or not self._still_leads(term):
            answer(None)
        elif self._named_ahead is not None:
            answer(self._decided_ttls(leases, self._named_ahead))
        elif self._can_answer(leases):
            ttls = self._store.leases.ttls
            granted = [ttls.get(lease, 0) for lease in leases]
            self.renewed_total += len(granted) - granted.count(0)
            answer(granted)
        else:
            self._pending_renewals.append((leases, answer, self._now))

    def _decided_ttls(self, leases: Sequence[int], named: set[int]) -> list[int]:
        """Returns the granted TTLs, with `UNDECIDED` for each lease that depends on an unapplied command.

        A round holds the keep-alives of many clients. One lease that waits for a long entry must not delay the others,
        because a client considers its lease lost if it gets no response within the TTL.
        """
        ttls = self._store.leases.ttls
        settled = self._can_answer([lease for lease in leases if lease not in named])
        waiting = named if settled else named | self._expiring | self._checkpointing
        granted = [UNDECIDED if lease in waiting else ttls.get(lease, 0) for lease in leases]
        self.renewed_total += len(granted) - granted.count(0) - granted.count(UNDECIDED)
        return granted

    def _can_answer(self, leases: Sequence[int]) -> bool:
        """Returns True if keep-alives for these leases can be answered now.

        That requires that none of them has a pending expiry, or a checkpoint from which another leader would assume a
        shorter TTL. Proposes to clear such checkpoints.
        """
        remaining, checkpointing = self._store.leases.remaining, self._checkpointing
        if not (self._expiring or checkpointing or remaining):
            return True
        settled, outdated = True, {}
        for lease in leases:
            if lease in self._expiring or lease in checkpointing:
                settled = False
            elif lease in remaining:
                outdated[lease] = 0
        if outdated:
            self._checkpoint(outdated, self._now)
        return settled and not outdated

    # -- TTL checkpoints of long leases (E6) ---------------------------------------------------------------------------

    def _placed_leases(self) -> Iterator[int]:
        """Yields the leases in the slots. A lease may have left its slot by the time it is yielded."""
        for slot in list(self._slots):
            yield from list(self._slots.get(slot, ()))

    def _checkpoint_batch(self, now: float) -> None:
        """Examines a batch of leases, and checkpoints those with much less time left than a new leader would assume."""
        leases = self._store.leases
        due: dict[int, int] = {}
        examined = 0
        for lease in islice(self._sweep, CHECKPOINT_SCAN_PER_TICK):
            examined += 1
            ttl = leases.ttls.get(lease, 0)
            if ttl <= CHECKPOINT_SECONDS or lease in self._checkpointing:
                continue
            left = ceil(self.remaining_seconds(lease, now))
            if left and leases.remaining.get(lease, ttl) - left >= max(CHECKPOINT_SECONDS, ttl // 8):
                due[lease] = left
        if not examined:
            self._sweep = self._placed_leases()
        if due:
            self._checkpoint(due, now)

    def _checkpoint(self, remaining_seconds: dict[int, int], now: float) -> None:
        self._checkpointing.update(remaining_seconds)
        payload = self._decided() + b"".join([CHECKPOINT.pack(*item) for item in remaining_seconds.items()])
        done = partial(self._checkpointing.difference_update, remaining_seconds)
        self._propose(commands.LEASE_CHECKPOINT, payload, done, now)
