"""Calls that another member has forwarded on behalf of its clients."""

from __future__ import annotations

from raftkv_node.server.peers.links import Peers
from raftkv_node.store.errors import EtcdError


class PeerCall:
    """A forwarded call. Its response is sent on the peer connection on which the call arrived."""

    forwarded = True

    def __init__(self, connection: int, request_id: int, method: int, peers: Peers, user: str = "") -> None:
        self.method = method
        self.user = user
        self._connection = connection
        self._request_id = request_id
        self._peers = peers

    def ok(self, message: bytes) -> None:
        """Answers with a message."""
        self._peers.respond(self._connection, self._request_id, 0, message)

    def error(self, error: EtcdError) -> None:
        """Answers with an error."""
        self._peers.respond(self._connection, self._request_id, error.grpc_code, error.message.encode())
