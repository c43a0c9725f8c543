"""A breadth-first search over the choices, exchanges, comparisons and copies of three members in a dispute (D31)."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import combinations, permutations
from typing import NamedTuple
from unittest.mock import Mock

import pytest
from raftkv_node.pb.peer_pb2 import DigestResponse, DisputeRecord
from raftkv_node.server.datadir.dispute import NO_GROUP, Dispute, Entry, StoredDispute
from raftkv_node.server.integrity.divergence.dispute_exchange import DisputeExchange
from raftkv_node.server.integrity.divergence.dispute_groups import regroup
from raftkv_node.server.integrity.steps import Runner

MEMBERS = range(3)
MAX_CHOICES = 3


class Choice(NamedTuple):
    """The test's own account of a choice."""

    made_at: int
    group: int
    earlier: frozenset[Choice]


class Member(NamedTuple):
    data: int
    entries: tuple[tuple[int, Entry], ...] = ()
    choices: frozenset[Choice] = frozenset()

    def record(self, member_id: int = 0) -> Dispute:
        dispute = Dispute()
        dispute.member_id, dispute.entries = member_id, dict(self.entries)
        return dispute

    def chosen_groups(self) -> set[int]:
        return {choice.group for choice in self.choices.difference(*(one.earlier for one in self.choices))}


State = tuple[Member, ...]


def changed(state: State, at: int, dispute: Dispute, **fields: object) -> State:
    return (*state[:at], state[at]._replace(entries=tuple(sorted(dispute.entries.items())), **fields), *state[at + 1 :])


def choose(state: State, at: int, kept: int) -> State:
    dispute, known = state[at].record(at), state[at].choices
    dispute.keep(kept)
    return changed(state, at, dispute, choices=known | {Choice(at, dispute.entry(kept).group, known)})


def exchange(state: State, *pairs: tuple[int, int]) -> State:
    for sender, receiver in (way for pair in pairs for way in permutations(pair)):
        dispute = state[receiver].record()
        dispute.merge(dict(state[sender].entries))
        state = changed(state, receiver, dispute, choices=state[sender].choices | state[receiver].choices)
    return state


def compare(state: State, leader: int) -> State:
    dispute = state[leader].record()
    dispute.merge(regroup(dispute, {at: DigestResponse(compacted=one.data) for at, one in enumerate(state)}))
    return changed(state, leader, dispute)


def spread(state: State) -> State:
    return exchange(state, (0, 1), (0, 2), (0, 1))


def overwrites(state: State) -> Iterator[tuple[int, int]]:
    """Yields each sender and receiver that both agree to replace different data."""
    records = [member.record() for member in state]
    for pair in permutations(MEMBERS, 2):
        if state[pair[0]].data != state[pair[1]].data and all(records[at].may_supply(*pair) for at in pair):
            yield pair


def successors(state: State) -> Iterator[tuple[str, State]]:
    may_choose = len(frozenset().union(*(member.choices for member in state))) < MAX_CHOICES
    for at in MEMBERS:
        dispute = state[at].record()
        for kept, *_ in dispute.groups().values() if may_choose and dispute.is_open else ():
            yield f"{at} keeps {kept}", choose(state, at, kept)
    yield "0 compares", compare(state, 0)
    for pair in combinations(MEMBERS, 2):
        yield f"{pair} meet", exchange(state, pair)
    for sender, receiver in overwrites(state):
        met = exchange(state, (sender, receiver))  # Repair mode exchanges the record with every peer.
        if (sender, receiver) in overwrites(met):
            dispute = met[receiver].record()
            dispute.copied(sender, receiver)
            yield f"{receiver} copies {sender}", changed(met, receiver, dispute, data=met[sender].data)


def opened(*data: int) -> State:
    return spread(compare(tuple(map(Member, data)), 0))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("data", "depth"),
    [
        ((1, 2, 2), 5),
        pytest.param((1, 2, 2), 9, marks=pytest.mark.long),
        pytest.param((1, 2, 3), 6, marks=pytest.mark.long),
    ],
)
def test_d31_independent_choices_overwrite_nothing_and_a_later_choice_ends_the_conflict(data, depth) -> None:
    traces: dict[State, tuple[str, ...]] = {opened(*data): ()}
    queue, conflicts = deque(traces), dict[State, tuple[str, ...]]()
    while queue:
        state = queue.popleft()
        for pair in overwrites(state):
            assert max(len(state[at].chosen_groups()) for at in pair) == 1, (traces[state], pair)
            sender, receiver = pair
            if (record := state[receiver].record(receiver)).may_install_from(sender, term=1):  # before any exchange
                chosen = exchange(state, pair)[receiver].chosen_groups()
                assert record.entry(receiver).group not in chosen, (traces[state], pair)
        if len(state[0].chosen_groups()) > 1:
            conflicts.setdefault(spread(state), traces[state])
        for step, following in successors(state) if len(traces[state]) < depth else ():
            if following not in traces:
                traces[following] = (*traces[state], step)
                queue.append(following)
    assert conflicts
    for state, trace in conflicts.items():
        for kept in MEMBERS:
            same = {at for at in MEMBERS if state[at].data == state[kept].data}
            found = set(overwrites(spread(choose(state, 1, kept))))
            assert {sender for sender, _ in found} <= same, f"{trace}, then 1 keeps {kept}"
            assert {receiver for _, receiver in found} == set(MEMBERS) - same, f"{trace}, then 1 keeps {kept}"


@pytest.mark.parametrize("is_informed", [False, True])
@pytest.mark.parametrize("repetitions", [1, 3])
def test_d31_a_choice_on_release_0_5_0_prevails_only_if_it_knew_the_other_choice(is_informed, repetitions) -> None:
    state = choose(choose(opened(1, 2, 2), 0, 0), 0, 0)
    state = spread(state) if is_informed else state
    old = state[1].record()
    for _ in range(repetitions):
        version, kept = max(old.entries.values()).version + 1, (old.entry(1).group, NO_GROUP)
        old.entries = {at: Entry(version, entry.group, entry.group not in kept) for at, entry in old.entries.items()}
    assert set(overwrites(spread(changed(state, 1, old)))) == ({(1, 0), (2, 0)} if is_informed else set())


def test_d31_a_conflict_changes_the_id_so_that_the_operator_does_not_repeat_an_earlier_choice() -> None:
    chosen = choose(opened(1, 2, 2), 0, 0)
    conflict = spread(choose(chosen, 1, 1))
    first, second, third, last = (
        state[0].record().id for state in (opened(1, 2, 2), chosen, conflict, choose(conflict, 0, 1))
    )
    assert first == second != third == last


@pytest.mark.parametrize("has_ended", [False, True])
def test_d31_chosen_data_is_replaced_only_after_the_current_leader_has_sent_its_record(tmp_path, has_ended) -> None:
    dispute, requests = StoredDispute(tmp_path, 2), Mock()
    dispute.merge(dict(choose(opened(1, 2, 2), 2, 2)[2].entries), removed=[0] if has_ended else [])
    runner = Runner(Mock(connected={1}), requests, Mock())
    DisputeExchange(dispute, runner, Mock(), lambda: [1], list, list, lambda: (1, 7))
    runner.tick(1.0)
    assert not dispute.may_install_from(1, term=7)
    requests.ask.call_args.args[-1](DisputeRecord().SerializeToString())
    assert dispute.may_install_from(1, term=7) and not dispute.may_install_from(1, term=8)
