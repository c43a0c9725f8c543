"""What workers do for reads that the turn could not answer from memory: they read, and answer by themselves."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from raftkv_node.api.methods import Method
from raftkv_node.server.process.answers import Answers
from raftkv_node.server.process.faults import faults_told
from raftkv_node.store.coldkeys import ColdKeys
from raftkv_node.store.errors import EtcdError
from raftkv_node.store.reads import ColdRead


def cold_job(cold: ColdRead, method: int, call_id: int, answers: Answers) -> Callable[[], None]:
    """For one call."""

    def job() -> None:
        try:
            with faults_told(method, partial(answers.error_now, call_id)):
                message = cold.run()
        except EtcdError as error:
            answers.error_now(call_id, error)
        else:
            answers.ok_now(call_id, message)

    return job


def answer_keys(cold: ColdKeys, call_ids: list[int], answers: Answers) -> None:
    """For calls of Range, one for each of the keys."""
    waiting = list(call_ids)

    def tell(error: EtcdError) -> None:
        for call_id in waiting:
            answers.error_now(call_id, error)

    try:
        with faults_told(Method.RANGE, tell):
            for messages in cold.responses():
                answers.many_ok_now(waiting[: len(messages)], messages)
                del waiting[: len(messages)]
    finally:
        cold.close()
