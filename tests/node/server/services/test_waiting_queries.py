"""A query that waits for a read index is authorized against the state that it reads."""

from __future__ import annotations

from time import monotonic

import pytest
from raftkv_node.api.methods import Method
from raftkv_node.pb import election_pb2, rpc_pb2
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.services.auth_gate import CAPTURED_METADATA
from raftkv_node.store.errors import INVALID_AUTH_TOKEN

from tests.support.polling import wait_until
from tests.support.server.stepped_node import SteppedNode

QUERIES = {
    Method.LEADER: election_pb2.LeaderRequest(name=b"election").SerializeToString(),
    Method.USER_GET: rpc_pb2.AuthUserGetRequest(name="root").SerializeToString(),
    **dict.fromkeys((Method.LEASE_TIME_TO_LIVE, Method.LEASE_LEASES, Method.USER_LIST, Method.ROLE_LIST), b""),
    **dict.fromkeys((Method.READ_LOG, Method.FOLLOWED_KEYS, Method.LIST_QUOTAS), b""),
}


@pytest.mark.slow
@pytest.mark.interpreted("a fake engine")
def test_a_read_only_call_fails_if_its_auth_token_becomes_invalid_while_it_waits_for_a_read_index(
    stepped: SteppedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    def send(method: Method, message: bytes) -> None:
        metadata = tuple(b"token" if name == "token" else None for name in CAPTURED_METADATA)
        node.calls.dispatch(Calls(method, [int(method)], [message], monotonic(), [metadata]))

    def finish(*methods: Method) -> None:
        def is_answered() -> bool:
            node.turn()
            return answered.union(stepped.errors).issuperset(methods)

        wait_until("responses", is_answered)
        answered.clear()

    node, answered, user = stepped.node, set(), "root"
    del node.frontend.kv.handle, node.calls._serve_each
    stepped.engine.reply = lambda call_ids, *_: answered.update(call_ids)
    monkeypatch.setattr(type(stepped.member.store.accounts.sessions), "user_of", lambda *_: user)
    for method, request in {
        Method.PUT: rpc_pb2.PutRequest(key=b"election/1"),
        Method.USER_ADD: rpc_pb2.AuthUserAddRequest(name="root", options={"no_password": True}),
        Method.USER_GRANT_ROLE: rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"),
        Method.AUTH_ENABLE: rpc_pb2.AuthEnableRequest(),
    }.items():
        send(method, request.SerializeToString())
        finish(method)

    for later_user, errors in (("root", {}), ("", dict.fromkeys(QUERIES, INVALID_AUTH_TOKEN.message))):
        for query in QUERIES.items():
            send(*query)
        user = later_user
        finish(*QUERIES)
        assert stepped.errors == errors
