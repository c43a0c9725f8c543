"""The clients of the combined test.

An activity is a generator. It yields a pause, a call, or several calls that arrive together, and continues when they
have ended. Each run draws how often it uses each activity, and leaves some out.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from raftkv_node.api.methods import Method
from raftkv_node.pb import admin_pb2, auth_pb2, lock_pb2, rpc_pb2
from raftkv_node.store import errors
from raftkv_node.store.auth.sessions import hash_token

from tests.faults.simulation.combined.calls import Call
from tests.faults.simulation.combined.configuration import GUEST, MAX_REQUEST_BYTES
from tests.faults.simulation.combined.responses import ALREADY_DONE
from tests.support.combined.requests import Requests, next_page

if TYPE_CHECKING:
    from tests.faults.simulation.combined.world import CombinedWorld

Steps = Iterator[int | Call | list[Call]]
PREFIX, PREFIX_END = b"/", b"0"
KEYS = [b"/%c/%02d" % (group, number) for group in b"abc" for number in range(12)]
GUEST_KEY = b"/guest"
PASSWORD = "password"
METHOD_OF = {method.request: method for method in reversed(Method)}
"""The first method that takes each type of request."""


def call_of(request: Any, **options: Any) -> Call:
    """Returns a call of the method that takes this request."""
    return Call(METHOD_OF[type(request)], request, **options)


class Load:
    """Generates the calls of all clients."""

    def __init__(self, world: CombinedWorld) -> None:
        self._world = world
        self._model = world.checks.model
        self._rng = random.Random(f"{world.seed} load")
        self._requests = Requests(self._rng, "v", KEYS, MAX_REQUEST_BYTES // 3)
        self._is_ready = not world.features.has_users
        self.tokens: dict[str, tuple[bytes, int, tuple[int, int], int]] = {}
        """Each user's token, with its `Call.logged_in_at`, `Call.login_indexes` and `Call.token_member`."""
        self._logged_out = ["root", GUEST] if world.features.has_users else []
        optional: dict[Callable[[], Steps], float] = {
            self._burst: 1,
            self._rewrite: 0.5,
            self._list: 2,
            self._paginate: 1,
            self._stream: 1,
            self._compact: 1,
            self._delete_many: 0.1,
            self._lock: 0.3,
            self._maintain: 0.5,
            self._change_quota: 0.1,
            self._act_as_guest: 2 * world.features.has_users,
            self._get: 1,
            self._change_twice: 0.3,
        }
        weights = random.Random(f"{world.setup.features_seed} weights")
        self._weights = {self._single: 10, **{one: w * weights.choice((0, 1, 3)) for one, w in optional.items()}}

    def activities(self, client: int) -> list[Steps]:
        """Returns the activities that a client runs concurrently."""
        background = self._watch if client % 2 else self._hold_lease
        manages_users = client == 0 and self._world.features.has_users
        return [self._repeat(self._any), self._repeat(background), *([self._manage_users()] if manages_users else [])]

    def finished(self, call: Call) -> None:
        """Schedules a login if the call's token was rejected."""
        if call.error == errors.INVALID_AUTH_TOKEN.message and call.user not in self._logged_out:
            self._logged_out.append(call.user)

    def is_replicated(self, login: Call) -> bool:
        """Returns whether a successful login has written its token to the log."""
        sessions = self._world.checks.reference.accounts.sessions
        return bool(sessions.user_of(hash_token(login.response.token.encode())))

    def _repeat(self, activity: Callable[[], Steps]) -> Steps:
        while True:
            if self._is_ready:
                yield from activity()
            yield self._up_to(0.5)

    def _any(self) -> Steps:
        return self._rng.choices(list(self._weights), list(self._weights.values()))[0]()

    def _up_to(self, election_timeouts: float) -> int:
        return self._rng.randint(1, round(election_timeouts * self._world.election_timeout))

    def _stall(self) -> int:
        return self._up_to(4) if self._rng.random() < 0.1 else 0

    # -- keys ----------------------------------------------------------------------------------------------------------

    def _value(self) -> bytes:
        rng = self._rng
        is_large = rng.random() < self._world.features.large_value_share
        size = rng.randint(MAX_REQUEST_BYTES // 2, MAX_REQUEST_BYTES) if is_large else rng.choice((0, 20, 200))
        return self._requests.value(size)

    def _put(self, **options: Any) -> Call:
        return call_of(rpc_pb2.PutRequest(key=self._rng.choice(KEYS), value=self._value(), **options))

    def _request(self) -> Call:
        self._requests.revision, self._requests.leases = self._model.revision, list(self._model.leases)
        return self._put() if self._rng.random() < 0.3 else call_of(self._requests.any())

    def _single(self) -> Steps:
        yield self._request()

    def _burst(self) -> Steps:
        draw = self._rng.choice((self._request, self._put))
        yield [draw() for _ in range(self._rng.choice((4, 12)))]

    def _rewrite(self) -> Steps:
        """Puts existing keys again without sending their values, as a client does that moves keys to another lease."""
        rng, existing = self._rng, [key for key in KEYS if key in self._model.history[-1]]
        keys = rng.sample(existing, min(len(existing), rng.choice((2, 10))))
        if keys:
            request = rpc_pb2.TxnRequest(success=[{"request_put": {"key": key, "ignore_value": True}} for key in keys])
            yield [call_of(request) for _ in range(rng.choice((1, 1, 1, 8, 8, 60)))]

    def _change_twice(self) -> Steps:
        """Puts and deletes a key in one revision, which only nested transactions can do."""
        key = self._rng.choice(KEYS)
        changes = ({"request_put": {"key": key, "value": b"twice"}}, {"request_delete_range": {"key": key}})
        yield call_of(rpc_pb2.TxnRequest(success=[{"request_txn": {"success": [change]}} for change in changes]))

    def _get(self) -> Steps:
        yield [call_of(rpc_pb2.RangeRequest(key=key)) for key in self._rng.sample(KEYS, 4)]

    def _all_keys(self) -> rpc_pb2.RangeRequest:
        return rpc_pb2.RangeRequest(key=PREFIX, range_end=PREFIX_END, serializable=self._rng.random() < 0.2)

    def _list(self) -> Steps:
        yield [call_of(self._all_keys(), stalls_for=self._stall()) for _ in range(self._rng.choice((1, 1, 3)))]

    def _stream(self) -> Steps:
        request = self._rng.choice((self._all_keys, self._requests.streamable_range))()
        yield Call(Method.RANGE_STREAM, request, stalls_for=self._stall())

    def _paginate(self) -> Steps:
        request: Any = rpc_pb2.RangeRequest(key=PREFIX, range_end=PREFIX_END, limit=self._rng.choice((5, 15)))
        while request is not None:
            yield (page := call_of(request))
            request = None if page.error else next_page(request, page.response)

    def _delete_many(self) -> Steps:
        yield call_of(rpc_pb2.DeleteRangeRequest(key=PREFIX, range_end=PREFIX_END, prev_kv=self._rng.random() < 0.5))

    def _compact(self) -> Steps:
        revision = max(1, self._model.revision - self._rng.choice((0, 0, 5, 50)))
        yield call_of(rpc_pb2.CompactionRequest(revision=revision, physical=self._rng.random() < 0.2))

    def _watch(self) -> Steps:
        rng = self._rng
        if self._world.features.has_lasting_tokens and rng.random() < 0.5:
            yield call_of(rpc_pb2.WatchRequest(create_request={"key": GUEST_KEY}), user=GUEST, timeout=self._up_to(10))
            return
        key, end = rng.choice(
            ((b"\0", b"\0"), (PREFIX, PREFIX_END), sorted(rng.sample(KEYS, 2)), (rng.choice(KEYS), b""))
        )
        create = rpc_pb2.WatchCreateRequest(
            key=key,
            range_end=end,
            start_revision=rng.choice(
                (0, max(1, self._model.compacted), max(1, self._model.revision - rng.randint(-3, 40)))
            ),
            filters=rng.choice(((), (), ("NOPUT",), ("NODELETE",))),
            **{option: rng.random() < 0.5 for option in ("prev_kv", "progress_notify", "fragment")},
        )
        yield call_of(
            rpc_pb2.WatchRequest(create_request=create), stalls_for=3 * self._stall(), timeout=self._up_to(20)
        )

    # -- leases and locks ----------------------------------------------------------------------------------------------

    def _grant(self) -> Call:
        chosen_id = self._rng.choice((0, self._rng.getrandbits(62)))
        return call_of(rpc_pb2.LeaseGrantRequest(ID=chosen_id, TTL=self._rng.choice((2, 5))))

    def _hold_lease(self) -> Steps:
        yield (grant := self._grant())
        if grant.error:
            return
        lease = grant.response.ID
        yield [self._put(lease=lease) for _ in range(self._rng.choice((1, 1, 5)))]
        while self._rng.random() < 0.7:
            yield self._up_to(2)
            yield call_of(rpc_pb2.LeaseKeepAliveRequest(ID=lease))
        yield call_of(rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True))
        if self._rng.random() < 0.3:
            yield call_of(rpc_pb2.LeaseRevokeRequest(ID=lease))

    def _lock(self) -> Steps:
        yield (grant := self._grant())
        if grant.error:
            return
        timeout = self._up_to(self._rng.choice((3, 60)))
        yield (lock := call_of(lock_pb2.LockRequest(name=b"!lock", lease=grant.response.ID), timeout=timeout))
        if not lock.error and self._rng.random() < 0.8:
            yield self._up_to(1)
            yield call_of(lock_pb2.UnlockRequest(key=lock.response.key))

    # -- administration ------------------------------------------------------------------------------------------------

    def _maintain(self) -> Steps:
        method = self._rng.choice((Method.DEFRAGMENT, Method.HASH_KV, Method.STATUS, Method.LEASE_LEASES))
        may_cancel = method == Method.DEFRAGMENT and self._rng.random() < 0.3
        yield Call(method, method.request(), timeout=self._up_to(1) if may_cancel else 0)

    def _change_quota(self) -> Steps:
        rng = self._rng
        prefix = rng.choice(KEYS)[:-2]
        quota = admin_pb2.Quota(prefix=prefix, max_keys=rng.choice((0, 6)), max_bytes=4 * MAX_REQUEST_BYTES)
        yield call_of(rng.choice((quota, quota, admin_pb2.DeleteQuotaRequest(prefix=prefix))))

    def _manage_users(self) -> Steps:
        """Enables authentication, and then keeps the users logged in."""
        for request in (
            rpc_pb2.AuthRoleAddRequest(name=GUEST),
            *(rpc_pb2.AuthUserAddRequest(name=user, password=PASSWORD) for user in self._logged_out),
            *(rpc_pb2.AuthUserGrantRoleRequest(user=user, role=user) for user in self._logged_out),
            rpc_pb2.AuthEnableRequest(),
        ):
            while not self._world.checks.reference.accounts.enabled:
                yield (call := call_of(request))
                if not call.error or call.error in ALREADY_DONE:
                    break
        while True:
            for user in list(self._logged_out):
                yield (login := call_of(rpc_pb2.AuthenticateRequest(name=user, password=PASSWORD), user=""))
                if not login.error:
                    self.tokens[user] = (
                        login.response.token.encode(),
                        login.sent_at,
                        (login.index, self._world.checks.index),
                        0 if self._world.features.has_lasting_tokens or self.is_replicated(login) else login.member,
                    )
                    self._logged_out.remove(user)
            self._is_ready = self._is_ready or not self._logged_out
            yield self._up_to(0.5)

    def _act_as_guest(self) -> Steps:
        rng = self._rng
        if rng.random() < 0.2:
            permission = auth_pb2.Permission(permType="READWRITE", key=GUEST_KEY)
            grant = rpc_pb2.AuthRoleGrantPermissionRequest(name=GUEST, perm=permission)
            yield call_of(rng.choice((grant, rpc_pb2.AuthRoleRevokePermissionRequest(role=GUEST, key=GUEST_KEY))))
        requests = (rpc_pb2.PutRequest(key=GUEST_KEY, value=self._value()), rpc_pb2.RangeRequest(key=GUEST_KEY))
        calls = [call_of(request, user=GUEST) for request in requests]
        if rng.random() < 0.15:  # Even an unchanged password invalidates the tokens.
            calls += [call_of(rpc_pb2.AuthUserChangePasswordRequest(name=GUEST, password=PASSWORD)), self._put()]
        yield calls
        if self._world.features.has_lasting_tokens:  # The watches of a revoked login must not receive this event.
            yield call_of(rpc_pb2.PutRequest(key=GUEST_KEY, value=self._value()))
