"""Checks that `grpc_server_handled_total` equals the responses that a client has received."""

from __future__ import annotations

from collections import Counter

from prometheus_client.parser import text_string_to_metric_families
from raftkv_node.server.metrics.counters import GRPC_CODES

from tests.chaos.load import KEYS, LARGE, LONG_CALL_SECONDS, Delete, Op, Put, Range, Record, Session, Txn
from tests.chaos.members import ChaosCluster, ChaosMember
from tests.support.histories.checker import Contradiction

UNSEEN_CODES = ("Canceled", "DeadlineExceeded")
"""A client decides on these statuses itself, possibly while the response is on its way."""
UNUSED_NUMBER = 1 << 40
"""Neither a revision nor the ID of a lease."""


def check_response_counters(cluster: ChaosCluster, record: Record) -> None:
    """Sends each member reads and writes that succeed and that fail. No other client may use keys meanwhile."""
    ranges = [Range(key=KEYS[0], range_end=LARGE, revision=revision) for revision in (0, 1, UNUSED_NUMBER)]
    put, delete = Put(key=KEYS[0], lease=UNUSED_NUMBER), Delete(key=b"absent")
    operations = [Op(request_put=put), Op(request_delete_range=delete), *(Op(request_range=one) for one in ranges)]
    requests = {
        "Range": ranges,
        "Put": [put],
        "DeleteRange": [delete],
        "Txn": [Txn(success=[one]) for one in operations],
    }
    for member in [member for member in cluster.members if not member.setup.previous_release]:
        own = Record(auth=record.auth)  # The requests change nothing, so the history does not need them.
        before, seen = _handled(member), Counter[tuple[str, str]]()
        with Session("counter", own).at(member) as session:
            for rpc, messages in requests.items():
                seen[rpc, "OK"] = sum(not session.call(message, LONG_CALL_SECONDS).error for message in messages)
        seen.update((failure.rpc, GRPC_CODES[failure.code.value[0]]) for failure in own.failures)
        if any(rpc not in requests or code in (*UNSEEN_CODES, "Unavailable") for rpc, code in seen):
            continue  # The login has failed, or the connection may have been lost.
        counted = Counter({labels: n for labels, n in (_handled(member) - before).items() if labels[0] in requests})
        if counted != seen:
            raise Contradiction("RESPONSES_ARE_COUNTED", f"{member.name} counts {counted}, but its client saw {seen}")
        record.mechanisms.append("response counters")


def _handled(member: ChaosMember) -> Counter[tuple[str, str]]:
    return Counter(
        {
            (sample.labels["grpc_method"], sample.labels["grpc_code"]): int(sample.value)
            for family in text_string_to_metric_families(member.get("/metrics")[1])
            for sample in family.samples
            if sample.name == "grpc_server_handled_total" and sample.labels["grpc_code"] not in UNSEEN_CODES
        }
    )
