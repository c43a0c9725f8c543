"""Selects the preferred leader by zone and by the origin of writes (``consensus.leaderPreference``).

A write that arrives at the leader is replicated immediately. A write that arrives at another member also needs a round
trip to the leader. If members are far apart, the leader's location therefore dominates write latency. The preference is
a list of zones, best first, optionally followed by the word ``Writers``:

- A leader transfers leadership to a voter in a better zone. Unlisted zones rank below all listed ones.
- With ``Writers``, it transfers leadership to a voter in an equally ranked zone whose side sends a clear majority of
  the writes. A "side" is a zone, or a single member if that member's zone is unknown.

The pure function :func:`desired_leader` makes the decision. A move is a leadership transfer. The target has all but the
latest entries, writes wait for about one round trip, and none is lost. If the transfer fails, the old leader continues.
A wrong move is therefore harmless, and the rules only have to prevent excessive moves:

- The target must have been connected and caught up for ``SETTLE_TIMEOUTS``, and the leader must have led for as long. A
  member that fails while it is the leader must be stable for that long again.
- The pause after a failed transfer doubles, up to ``MAX_PAUSE_FACTOR`` times its initial length.
- A move never worsens the rank of the leader's zone. Another side must send ``MIN_SHARE`` of the writes in each of
  ``WINDOWS`` consecutive time windows, so the writes that caused a move cannot also reverse it.

The preference does not affect elections. Delaying candidates in worse zones would prolong every outage in which the
better zones are lost, only to save a move that costs one round trip.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

WRITERS = "Writers"
"""The keyword in the preference list that stands for the origin of writes. It is not a zone name."""
MAX_ZONES = 16
MAX_ZONE_CHARACTERS = 63
SETTLE_TIMEOUTS = 10
"""Number of election timeouts for which the leader must have led, and the target been caught up, before a move."""
MAX_PAUSE_FACTOR = 64
WINDOW_TIMEOUTS = 5
"""Length, in election timeouts, of a window in which writes are counted."""
WINDOWS = 3
MIN_SHARE = 0.6
MIN_WRITES = 20
"""Minimum number of writes for a window to have a dominant side."""


class TransferCause(StrEnum):
    """The reason for a leadership transfer."""

    ZONE = "zone"
    WRITERS = "writers"
    STALL = "stall"


class Transfer(NamedTuple):
    """A desired leadership transfer and its reason."""

    target: int
    cause: TransferCause


@dataclass(frozen=True, slots=True)
class LeaderPreference:
    """The parsed preference list."""

    zones: tuple[str, ...] = ()
    follow_writers: bool = False

    @classmethod
    def parse(cls, words: Iterable[str]) -> LeaderPreference:
        """Parses the list. Raises ValueError, with a message that says what to change, if it is invalid."""
        listed = tuple(words)
        zones = tuple(word for word in listed if word != WRITERS)
        if WRITERS in listed[:-1]:
            raise ValueError(f'"{WRITERS}" must appear at most once, as the last item of the list')
        if len(zones) > MAX_ZONES or len(set(zones)) != len(zones):
            raise ValueError(f"list at most {MAX_ZONES} zones, without duplicates")
        if any(not 0 < len(zone) <= MAX_ZONE_CHARACTERS for zone in zones):
            raise ValueError(f"a zone name must have 1 to {MAX_ZONE_CHARACTERS} characters")
        return cls(zones, WRITERS in listed)

    def rank(self, zone: str) -> int:
        """Returns a zone's rank, which is 0 for the best zone. All unlisted zones share the worst rank."""
        return self.zones.index(zone) if zone in self.zones else len(self.zones)

    def __bool__(self) -> bool:
        return bool(self.zones) or self.follow_writers


@dataclass(frozen=True, slots=True)
class LeaderCandidate:
    """The leader's view of a leadership candidate: any voter that is not leaving, including the leader."""

    member_id: int
    number: int
    zone: str
    caught_up_seconds: float
    """Time for which the voter has been continuously connected and caught up. 0 if it currently is not."""
    entries_behind: int = 0


def side_of(member_id: int, zone: str) -> str:
    """Returns the key under which a member's writes are counted: its zone, or its ID if the zone is unknown."""
    return zone or f"member {member_id:x}"


def desired_leader(
    preference: LeaderPreference,
    candidates: Sequence[LeaderCandidate],
    leader_id: int,
    windows: Sequence[Mapping[str, int]],
    settle_seconds: float,
) -> Transfer | None:
    """Returns the transfer to the voter that should be the leader, or None if the leader should stay.

    ``windows`` holds the number of writes from each side in the latest complete time windows. The target must have been
    steady for ``settle_seconds``, and the leader must have led for as long.
    """
    own = next((candidate for candidate in candidates if candidate.member_id == leader_id), None)
    if own is None or own.caught_up_seconds < settle_seconds:
        return None
    ready = [
        candidate
        for candidate in candidates
        if candidate.member_id != leader_id and candidate.caught_up_seconds >= settle_seconds
    ]
    if not ready:
        return None
    writing = dominant_side(windows) if preference.follow_writers else None
    best = min(preference.rank(candidate.zone) for candidate in ready)
    equal = [candidate for candidate in ready if preference.rank(candidate.zone) == best]

    def order(candidate: LeaderCandidate) -> tuple[bool, int, int, int]:
        return (
            side_of(candidate.member_id, candidate.zone) != writing,
            candidate.entries_behind,
            candidate.number,
            candidate.member_id,
        )

    first = min(equal, key=order)
    if best < preference.rank(own.zone):
        return Transfer(first.member_id, TransferCause.ZONE)
    if best > preference.rank(own.zone) or writing is None or writing == side_of(own.member_id, own.zone):
        return None
    if side_of(first.member_id, first.zone) != writing:
        return None
    return Transfer(first.member_id, TransferCause.WRITERS)


def successor(preference: LeaderPreference, candidates: Sequence[LeaderCandidate], leader_id: int) -> Transfer | None:
    """Returns the transfer away from a leader whose storage is stalled, or None if no other voter is healthy."""
    ranked = [
        (candidate.entries_behind, preference.rank(candidate.zone), candidate.member_id)
        for candidate in candidates
        if candidate.member_id != leader_id and candidate.caught_up_seconds > 0
    ]
    return Transfer(min(ranked)[2], TransferCause.STALL) if ranked else None


def dominant_side(windows: Sequence[Mapping[str, int]]) -> str | None:
    """Returns the side that sent a clear majority of the writes in each of the last `WINDOWS` windows, or None."""
    if len(windows) < WINDOWS:
        return None
    found: set[str | None] = set()
    for window in windows[-WINDOWS:]:
        total = sum(window.values())
        side = max(sorted(window), key=lambda candidate: window[candidate]) if window else None
        clear = side is not None and total >= MIN_WRITES and window[side] >= MIN_SHARE * total
        found.add(side if clear else None)
    return found.pop() if len(found) == 1 else None


class Origins:
    """Counts applied writes by the member that received them from the client. Runs on every member."""

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}
        self._windows: deque[Mapping[int, int]] = deque(maxlen=WINDOWS)
        self._ticks = 0

    def add(self, origin: int, writes: int) -> None:
        """Records an applied entry with `writes` writes that arrived through the member `origin`."""
        self._counts[origin] = self._counts.get(origin, 0) + writes

    def tick(self, window_ticks: int) -> None:
        """Counts one tick, and closes the current window after `window_ticks` ticks."""
        self._ticks += 1
        if self._ticks >= window_ticks:
            self._ticks = 0
            self._windows.append(self._counts)
            self._counts = {}

    def by_side(self, zones: Mapping[int, str]) -> list[Mapping[str, int]]:
        """Returns the write counts of the latest windows by side. Writes through former members are ignored."""
        result: list[Mapping[str, int]] = []
        for window in self._windows:
            sides: dict[str, int] = {}
            for origin, number in window.items():
                if origin in zones:
                    side = side_of(origin, zones[origin])
                    sides[side] = sides.get(side, 0) + number
            result.append(sides)
        return result


class CaughtUpTracker:
    """Tracks for how many ticks each member has been connected to this leader and caught up."""

    def __init__(self) -> None:
        self._term = 0
        self._tick = 0
        self._since: dict[int, int] = {}

    def tick(self, term: int, caught_up: Collection[int]) -> None:
        """Counts one leader tick in `term`. `caught_up` holds the members that are now connected and caught up."""
        self._tick += 1
        if term != self._term:
            self._term = term
            self._since = {}
        self._since = {candidate: self._since.get(candidate, self._tick) for candidate in caught_up}

    def ticks(self, member: int) -> int:
        """Returns for how many ticks `member` has been connected and caught up, or 0 if it is not."""
        return self._tick - self._since[member] if member in self._since else 0
