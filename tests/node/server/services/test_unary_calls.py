"""The dispatcher passes a call to a service only after all checks, and with the identity of its caller."""

from __future__ import annotations

from math import inf
from unittest.mock import MagicMock, Mock

import pytest
from raftkv_node.api.methods import Method
from raftkv_node.server.auth.clients import CLIENT_HEADER
from raftkv_node.server.fairness.batch import Calls
from raftkv_node.server.integrity.steps import SNAPSHOT
from raftkv_node.server.node.unary_calls import UnaryDispatcher

from tests.support.server.tenants import headers

pytestmark = pytest.mark.interpreted("a fake node")

TOKEN = b"Bearer secret"
METADATA = headers(
    {"authorization": TOKEN, CLIENT_HEADER: b"192.0.2.1:1234", f":timeout{Method.DEFRAGMENT.path}": b"2000"}
)


@pytest.fixture
def node() -> MagicMock:
    """A node with auth enabled, whose checks admit every call."""
    node = MagicMock()
    node.config.memory_limit = 1 << 30
    node.services.auth_gate.identify = lambda calls, _resume: [calls]
    return node


def dispatch(node: MagicMock, method: Method, metadata=None) -> None:
    dispatcher = UnaryDispatcher(node, node.admin, node.audit)
    dispatcher.availability = node.availability
    dispatcher.dispatch(Calls(method, [1], [b""], 0.0, [metadata]))
    node.contain.assert_not_called()


@pytest.mark.parametrize("auth", [False, True])
@pytest.mark.parametrize(
    ("check", "requires_auth"),
    [
        ("availability.admit", False),
        ("services.auth_gate.identify", True),
        ("frontend.scheduler.large_txns.admit", False),
        ("frontend.rate_limits.admit", True),
    ],
)
def test_a_call_is_not_served_if_a_check_holds_it_back(node, auth, check, requires_auth) -> None:
    node.configure_mock(**{check: lambda *_: [], "member.store.accounts.enabled": auth})
    dispatch(node, Method.TXN)
    assert node.frontend.kv.handle.called == (requires_auth and not auth)


@pytest.mark.parametrize("auth", [False, True])
def test_the_audit_log_receives_the_user_only_if_auth_is_enabled(node, auth) -> None:
    node.member.store.accounts.enabled = auth
    dispatch(node, Method.PUT)
    assert node.frontend.kv.handle.called and node.audit.identified.called == auth


@pytest.mark.parametrize("missing", ["audit", "member", "frontend", "services"])
def test_an_admin_call_keeps_its_token_on_a_node_that_lacks_a_component(node, missing) -> None:
    setattr(node, missing, None)
    for metadata, token in ((METADATA, TOKEN), (None, None)):
        dispatch(node, Method.DESCRIBE, metadata)
        assert node.admin.handle.call_args.args[2] == token
    dispatch(node, Method.HEALTH_CHECK)
    node.health.check.assert_called_once()


@pytest.mark.parametrize(
    ("method", "metadata", "attribute", "expected"),
    [
        (Method.USER_DELETE, METADATA, "reauthorize", None),
        (Method.AUTHENTICATE, METADATA, "host", "192.0.2.1"),
        (Method.AUTHENTICATE, None, "host", ""),
        (Method.DEFRAGMENT, METADATA, "timeout_seconds", 2),
        (Method.DEFRAGMENT, headers({}), "timeout_seconds", inf),
        (Method.DEFRAGMENT, None, "timeout_seconds", inf),
        (Method.USER_LIST, METADATA, "timeout_seconds", inf),
    ],
)
def test_a_service_receives_the_context_that_its_method_needs(node, method, metadata, attribute, expected) -> None:
    dispatch(node, method, metadata)
    call = node.services.by_method[method].dispatch.call_args.args[0]
    assert getattr(call, attribute) == expected


@pytest.mark.parametrize(
    ("method", "handler"),
    [
        (SNAPSHOT, "services.integrity.handle"),
        (Method.HASH_KV, "services.corruption.handle_hash_request"),
        (Method.LEASE_KEEP_ALIVE, "frontend.keep_alives.renew_forwarded"),
        (Method.MEMBER_PROMOTE, "services.auth_gate.admit"),
        (Method.PUT, "member.peers.respond"),
    ],
)
def test_a_peer_may_forward_only_certain_methods(node, method, handler) -> None:
    node.services.of_leader = {Method.MEMBER_PROMOTE: Mock()}
    node.member.peers.requests = [Mock(method=method)]
    UnaryDispatcher(node, node.admin, None).dispatch_forwarded(node.member, 0.0)
    assert node.method_calls[-1][0] == handler
