"""The administration token while it changes: some members have read the new one, others still ask for the old one.

A kubelet brings a changed Secret to its pods within a minute or two, each in its own time. With one token alone all
members would seem to be silent, or some of them, which looks like a lost quorum. A deleted Secret is made again with
the token that the members know.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, cast

from raftkv_operator.observe.seams import REFUSED, MemberError, Members


@dataclass
class Tokens:
    """The present token, and the one before it. An operator that has just started knows the present one only, and is
    refused by some members until their kubelets have caught up (``Observed.refusing``)."""

    present: str = ""
    former: str = ""

    def learn(self, found: str) -> None:
        """Takes what stands in the Secret; one without a token says nothing."""
        if found and found != self.present:
            self.present, self.former = found, self.present

    def members(self, make: Callable[[str], Members]) -> Members:
        """A client for members that know either."""
        if not self.former:
            return make(self.present)
        return cast(Members, _Either(make(self.present), make(self.former)))


class _Either:
    """Calls with the second client what refuses the token of the first: a refused call has done nothing."""

    def __init__(self, first: Members, second: Members) -> None:
        self._clients = first, second

    def __getattr__(self, name: str) -> Callable[..., Any]:
        first, second = (getattr(client, name) for client in self._clients)

        async def call(*arguments: Any) -> Any:
            try:
                return await first(*arguments)
            except MemberError as error:
                if error.code != REFUSED:
                    raise
            return await second(*arguments)

        return call
