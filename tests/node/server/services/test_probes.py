"""The responses of /readyz and the other health probes."""

from types import SimpleNamespace
from typing import Any

import pytest
from raftkv_node.server.metrics.counters import Metrics
from raftkv_node.server.runtime.conditions import Condition, Conditions
from raftkv_node.server.services.probes import Probes


def probe(node: Any, target: str) -> tuple[int, str]:
    """Returns the status and body of a probe's response."""
    answers: list[tuple[int, str]] = []
    node.engine = SimpleNamespace(http_reply=lambda _, status, __, body, ___: answers.append((status, body.decode())))
    Probes(node).handle(1, "GET", target, 0.0)
    return answers[0]


def test_a_member_that_has_not_joined_a_cluster_is_unready_but_not_reported_as_corrupt() -> None:
    waiting = SimpleNamespace(member=None, conditions=Conditions(Condition.NO_IDENTITY))
    assert probe(waiting, "/readyz") == (
        503,
        "[+]data_corruption ok\n"
        "[+]serializable_read ok\n"
        "[-]linearizable_read failed: the member is waiting for its identity\n"
        "[-]non_learner failed: the member is waiting for its identity\n",
    )
    assert probe(waiting, "/readyz/data_corruption")[0] == 200
    assert probe(waiting, "/readyz?exclude=linearizable_read")[0] == 503, "the member serves no clients"
    assert probe(waiting, "/livez")[0] == 200


def node_with_quorum(*conditions: Condition) -> Any:
    """Returns a node whose linearizable reads succeed at once."""
    member = SimpleNamespace(is_learner=False, leader_id=1, log=SimpleNamespace(alarms=dict))
    member.raft, member.configuration = SimpleNamespace(id=2), SimpleNamespace(learners=set())
    member.alarms = SimpleNamespace(corrupt=False, names=set())
    member.conditions, member.current_conditions = Conditions(*conditions), lambda: member.conditions
    member.reads = SimpleNamespace(add=lambda respond, _now: respond(None))
    return SimpleNamespace(member=member, metrics=Metrics(), conditions=member.conditions)


def test_a_learner_without_a_vacancy_is_unready_until_the_leader_has_made_it_a_standby() -> None:
    node = node_with_quorum()
    node.member.configuration.learners.add(node.member.raft.id)
    assert "[-]non_learner failed" in probe(node, "/readyz")[1]


def test_a_member_is_alive_but_not_ready_during_its_initial_corruption_check() -> None:
    node = node_with_quorum(Condition.INITIAL_CHECK)
    targets = ("/readyz", "/health", "/livez", "/health?serializable=true")
    assert [probe(node, target)[0] for target in targets] == [503, 503, 200, 200]
    node.conditions.report_if(Condition.INITIAL_CHECK, False)
    assert [probe(node, target)[0] for target in targets] == [200] * 4


@pytest.mark.parametrize(("target", "reason"), [("/health", "LEFT BEHIND"), ("/readyz", "cannot follow")])
def test_a_probe_fails_if_the_member_begins_to_refuse_clients_while_its_read_waits(target, reason) -> None:
    node = node_with_quorum()

    def confirm_late(respond, _now):
        node.conditions.report_if(Condition.LEFT_BEHIND, True)
        respond(None)

    node.member.reads.add = confirm_late
    status, body = probe(node, target)
    assert status == 503
    assert reason in body
