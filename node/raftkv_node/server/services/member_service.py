"""Base class for services that respond with the member's header, either at once or after a linearizable read."""

from __future__ import annotations

from collections.abc import Callable, Collection

from google.protobuf.message import Message

from raftkv_node.config.node_config import NodeConfig
from raftkv_node.server.member.member import Member
from raftkv_node.server.runtime.calls import Call
from raftkv_node.server.runtime.faults import guarded
from raftkv_node.server.services.unary import UnaryService
from raftkv_node.store.errors import EtcdError


class MemberService(UnaryService):
    """A unary service that has access to the member and adds the member's header to its responses."""

    def __init__(self, config: NodeConfig, member: Member, services: Collection[str]) -> None:
        self._config = config
        self._member = member
        super().__init__(services)

    def respond(self, message: Message) -> bytes:
        """Serializes `message` with a response header for the current state."""
        return self._member.store.header() + message.SerializeToString()

    def respond_after_read_index(
        self, call: Call, build_response: Callable[[], Message | EtcdError], now: float
    ) -> None:
        """Responds with `build_response()` once this member has applied everything committed before `now`."""

        def confirmed(error: EtcdError | None) -> None:
            conditions = self._member.conditions
            result = build_response() if error is None else conditions.error_without_effect(call.method, error)
            if isinstance(result, EtcdError):
                call.error(result)
            else:
                call.ok(self.respond(result))

        self._member.reads.add(guarded(self._member.workers, call, confirmed), now)
