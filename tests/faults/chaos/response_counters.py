"""Checks that `grpc_server_handled_total` equals the responses that the random clients have received."""

from __future__ import annotations

import time
from collections import Counter

from prometheus_client.parser import text_string_to_metric_families

from tests.faults.chaos.errors import CLIENT_CODES, NO_RESPONSE
from tests.faults.chaos.load import Record
from tests.faults.chaos.members import ChaosCluster
from tests.faults.chaos.observers import Observers
from tests.support.histories.checker import Contradiction

INTERVAL_SECONDS = 0.7
Counts = Counter[tuple[str, str, str]]
"""Numbers of calls by member, RPC and status."""


def check_response_counters(cluster: ChaosCluster, record: Record, witnesses: Observers) -> None:
    """Runs the clients between two scrapes, at which they have no call in flight. No other client may be running."""
    with witnesses.paused():
        before = _handled(cluster)
        record.responses.clear()
    time.sleep(INTERVAL_SECONDS)
    with witnesses.paused():
        record.mechanisms += ["response counters"] * compare(before, _handled(cluster), record.responses)


def compare(before: Counts, after: Counts, seen: Counts) -> int:
    """Compares the statuses of each RPC that was called on each member. Returns the number of exact comparisons.

    A call without a response may be counted with any status. A member whose counters were reset is not compared.
    """
    members = {labels[0] for labels in before} - {labels[0] for labels in before - after}
    exact = 0
    for call in {labels[:2] for labels in seen if labels[0] in members}:
        counted, received = (
            Counter({labels[2]: calls for labels, calls in counts.items() if labels[:2] == call})
            for counts in (after - before, seen)
        )
        lost = received.pop(NO_RESPONSE, 0)
        if received - counted or (counted - received).total() > lost:
            raise Contradiction("RESPONSES_ARE_COUNTED", f"{call}: counted {counted}, received {received}, lost {lost}")
        exact += not lost
    return exact


def _handled(cluster: ChaosCluster) -> Counts:
    return Counter(
        {
            (member.name, sample.labels["grpc_method"], sample.labels["grpc_code"]): int(sample.value)
            for member in cluster.members
            if not member.setup.previous_release and (scrape := member.get("/metrics"))[0] == 200
            for family in text_string_to_metric_families(scrape[1])
            for sample in family.samples
            if sample.name == "grpc_server_handled_total" and sample.labels["grpc_code"] not in CLIENT_CODES
        }
    )
