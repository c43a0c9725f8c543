"""Wing and Gong's search over whole states, for very short histories. It is the oracle for the checker's tests.

The search does not interpret revisions. It tries every order that respects real time, with every subset of the
operations of unknown outcome, until the model reproduces all responses. A serializable read may be placed at any time
before its response. Watches are ignored.
"""

from __future__ import annotations

from copy import deepcopy

from google.protobuf.message import Message

from tests.support.histories.checker import _same, _serializable
from tests.support.histories.records import History, Operation, Outcome
from tests.support.store.model import Model


def explains(history: History) -> bool:
    """Returns whether some order of the operations explains all responses."""
    operations = [one for one in history.operations if one.outcome is not Outcome.FAILED]
    return _search(operations, Model())


def _start(operation: Operation) -> float:
    return 0.0 if _serializable(operation.request) else operation.invoked


def _search(left: list[Operation], model: Model) -> bool:
    if all(one.outcome is Outcome.UNKNOWN for one in left):
        return True
    horizon = min(one.returned for one in left)
    for place, operation in enumerate(left):
        if _start(operation) > horizon:
            continue
        after = deepcopy(model)
        answer = after.apply(operation.request)
        if operation.outcome is Outcome.OK:
            assert isinstance(operation.response, Message)
            if not _same(answer, operation.response):
                continue
        if _search(left[:place] + left[place + 1 :], after):
            return True
    return False
