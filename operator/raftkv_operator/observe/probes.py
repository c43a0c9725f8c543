"""Describe calls to a cluster's members, without waiting for members that are known to be unreachable.

A call to a pod on a dead host ends only at its deadline. Each reconcile step asks every member, so one dead host would
add that deadline to every step. After the first such failure, the call continues in the background, and a step waits
for it only briefly. An answer is used only by the step that sent the call, so no decision rests on an old answer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from raftkv_operator.observe.admin_types import NodeView
from raftkv_operator.observe.interfaces import MemberError, Members
from raftkv_operator.observe.object_views import PodView

RETRY_WAIT_SECONDS: Final = 0.1
"""How long a step waits for a new call to a member that was unreachable at the previous call."""
_UNREACHABLE: Final = ("UNAVAILABLE", "DEADLINE_EXCEEDED")

Answer = NodeView | MemberError


class Prober:
    """Sends Describe calls to the members of one cluster."""

    def __init__(self) -> None:
        self._calls: dict[tuple[str, str], asyncio.Task[Answer]] = {}
        """The latest call to each running pod, by pod uid and address."""
        self._errors: dict[tuple[str, str], MemberError] = {}
        """The error of the last finished call to each running pod, if that call failed."""

    async def describe(
        self, members: Members, pods: Mapping[int, PodView], peers: Mapping[str, str]
    ) -> dict[int, Answer]:
        """Returns each running pod's response or error, by member number.

        A member whose call is still in flight keeps the error of its previous call.
        """
        keys = {number: (pod.uid, pod.client_address) for number, pod in pods.items() if pod.ip and pod.running}
        previous = self._calls
        self._calls = {key: previous[key] for key in keys.values() if key in previous}
        sent: dict[int, asyncio.Task[Answer]] = {}
        retries: list[asyncio.Task[Answer]] = []
        for number, key in keys.items():
            last = previous.get(key)
            if last is not None and not last.done():
                continue
            sent[number] = self._calls[key] = asyncio.create_task(_describe(members, key[1], peers))
            if last is not None and _was_unreachable(last):
                retries.append(sent[number])
        if retries:
            await asyncio.wait(retries, timeout=RETRY_WAIT_SECONDS)
        await asyncio.gather(*(call for call in sent.values() if call not in retries))
        return self._answers(keys, sent)

    def _answers(
        self, keys: Mapping[int, tuple[str, str]], sent: Mapping[int, asyncio.Task[Answer]]
    ) -> dict[int, Answer]:
        answers: dict[int, Answer] = {number: self._errors[key] for number, key in keys.items() if key in self._errors}
        answers |= {number: call.result() for number, call in sent.items() if call.done() and not call.cancelled()}
        self._errors = {keys[number]: answer for number, answer in answers.items() if isinstance(answer, MemberError)}
        return answers


async def _describe(members: Members, address: str, peers: Mapping[str, str]) -> Answer:
    try:
        return await members.describe(address, peers)
    except MemberError as error:
        return error


def _was_unreachable(call: asyncio.Task[Answer]) -> bool:
    if call.cancelled() or call.exception() is not None:
        return False
    answer = call.result()
    return isinstance(answer, MemberError) and answer.code in _UNREACHABLE
