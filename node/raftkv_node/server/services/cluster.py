"""The Cluster service, which lists and changes the members and their addresses.

The leader makes all membership changes. As in etcd, another member forwards such a call to the leader and relays the
response.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from functools import partial, wraps
from typing import Any

from google.protobuf.message import Message

from raftkv_node.api.errors import (
    LEARNER_NOT_READY,
    MEMBER_EXISTS,
    MEMBER_NOT_FOUND,
    NO_LEADER,
    NOT_A_LEARNER,
    NOT_ENOUGH_STARTED_MEMBERS,
    PEER_URLS_EXIST,
    TOO_MANY_LEARNERS,
)
from raftkv_node.api.methods import CLUSTER
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.config.urls import parse_url
from raftkv_node.pb import admin_pb2, rpc_pb2
from raftkv_node.raft.configuration import ConfigurationChange
from raftkv_node.server.datadir.identity import member_id
from raftkv_node.server.member.member import Member
from raftkv_node.server.membership.configuration_changes import is_caught_up
from raftkv_node.server.membership.members import attributes, encode_attributes, member_list
from raftkv_node.server.runtime.calls import Call, respond_with
from raftkv_node.server.services.member_service import MemberService
from raftkv_node.store.errors import BAD_MEMBER_URLS, FAILED_PRECONDITION, EtcdError

MEMBERS_MANAGED_BY_OPERATOR = EtcdError(
    FAILED_PRECONDITION,
    "raftkv: the operator adds and removes this cluster's members: change spec.replicas of its RaftKVCluster",
)
"""Each kind of change has one owner (M7). A member that the operator did not issue would have no disk, pod or
number."""
URLS_MANAGED_BY_OPERATOR = EtcdError(
    FAILED_PRECONDITION, "raftkv: the operator manages the URLs of this cluster's members"
)


def _checked_urls(urls: Iterable[str]) -> list[str]:
    """Returns a member's URLs normalized and sorted, or an empty list if any is invalid or duplicated."""
    try:
        normalized = sorted(parse_url(url).url for url in urls)
    except ValueError:
        return []
    return normalized if len(set(normalized)) == len(normalized) else []


def on_leader(handler: Callable[[ClusterService, Call, Any, float], None]) -> Callable[..., None]:
    """Decorates a handler so that it runs on the leader. Any other member forwards the call."""

    @wraps(handler)
    def handle(service: ClusterService, call: Call, request: Message, now: float) -> None:
        if service.is_leader:
            handler(service, call, request, now)
        else:
            service.forward(call, request, now)

    return handle


class ClusterService(MemberService):
    """Handles the RPCs of etcd's Cluster service."""

    def __init__(self, config: NodeConfig, member: Member) -> None:
        super().__init__(config, member, (CLUSTER,))
        self._removals: dict[Call, int] = {}
        """Forwarded MemberRemove calls without an answer, and the member that each removes."""

    @property
    def is_leader(self) -> bool:
        """Whether this member is the leader."""
        return self._member.raft.is_leader

    def forward(self, call: Call, request: Message, now: float) -> None:
        """Forwards the call to the leader and relays its response. A call is never forwarded twice."""
        deadline = now + self._config.request_timeout_seconds
        target = request.ID if isinstance(request, rpc_pb2.MemberRemoveRequest) else 0
        removes = target in self._member.configuration.members
        answered = partial(self._removal_answered if removes else respond_with, call)
        message = request.SerializeToString()
        if call.forwarded or not self._member.ask_leader(call.method, message, deadline, answered, call.user):
            call.error(NO_LEADER)
        elif removes:
            self._removals[call] = target

    def _removal_answered(self, call: Call, result: bytes | EtcdError) -> None:
        if self._removals.pop(call, None) is not None:
            respond_with(call, result)

    def tick(self) -> None:
        """Answers the forwarded removals that this member knows to be committed.

        The removal of the leader or of this member closes the link on which the leader's answer would arrive.
        """
        for call, removed in list(self._removals.items()):
            if self._is_removed(removed):
                del self._removals[call]
                remaining = [member for member in self._members() if removed != member.ID]
                call.ok(self.respond(rpc_pb2.MemberRemoveResponse(members=remaining)))

    def _is_removed(self, target: int) -> bool:
        """Returns whether a removal is committed. A member learns of its own removal from its peers (M4)."""
        raft = self._member.raft
        if target == raft.id:
            return self._member.removed_from_cluster
        committed = raft.committed_configuration[1]
        return target in committed.removed and not committed.joint

    # -- members ------------------------------------------------------------------------------------------------------

    def _members(self) -> list[rpc_pb2.Member]:
        members = member_list(self._member.raft.committed_configuration[1], self._member.published())
        if self._config.operated and self._config.peer_tls == "required":
            for member in members:  # URLs recorded before the cluster switched to TLS use http, which no longer works
                member.peerURLs[:] = [url.replace("http://", "https://", 1) for url in member.peerURLs]
        return members

    def _member_list(self, call: Call, request: rpc_pb2.MemberListRequest, now: float) -> None:
        def build_response() -> Message:
            return rpc_pb2.MemberListResponse(members=self._members())

        if request.linearizable:
            self.respond_after_read_index(call, build_response, now)
        else:
            call.ok(self.respond(build_response()))

    def _change(
        self, call: Call, change: ConfigurationChange, now: float, build_response: Callable[[], Message]
    ) -> None:
        def done(error: EtcdError | None, _index: int) -> None:
            if error is not None:
                call.error(error)
            else:
                call.ok(self.respond(build_response()))

        self._member.changes.propose(change, self._member.raft.configuration_index, now, done)

    @on_leader
    def _member_add(self, call: Call, request: rpc_pb2.MemberAddRequest, now: float) -> None:
        if self._config.operated:
            call.error(MEMBERS_MANAGED_BY_OPERATOR)
            return
        urls = _checked_urls(request.peerURLs)
        if not urls:
            call.error(BAD_MEMBER_URLS)
            return
        configuration = self._member.configuration
        known = {attributes(encoded).peer_url for encoded in configuration.members.values()}
        if known & set(urls):
            call.error(PEER_URLS_EXIST)
            return
        added = member_id(urls, self._config.initial_cluster_token, int(time.time()))
        if added in configuration.members or added in configuration.removed:
            call.error(MEMBER_EXISTS)
            return
        if request.isLearner and len(configuration.learners) >= self._config.max_learners:
            call.error(TOO_MANY_LEARNERS)
            return
        if not request.isLearner and self._config.strict_reconfig_check and not self._may_add_voter():
            call.error(NOT_ENOUGH_STARTED_MEMBERS)
            return
        identity = admin_pb2.Identity(member_id=added, peer_url=urls[0], voter_wished=not request.isLearner)
        change = ConfigurationChange(add_learners={added: encode_attributes(identity)})
        new_member = rpc_pb2.Member(ID=added, peerURLs=urls, isLearner=request.isLearner)
        self._change(call, change, now, lambda: rpc_pb2.MemberAddResponse(member=new_member, members=self._members()))

    def _may_add_voter(self) -> bool:
        """Returns True if the started voters would still be a quorum with one more voter (etcd's strict check)."""
        voters = self._member.configuration.voters
        started = sum(1 for member in self._members() if member.ID in voters and member.name)
        return started == len(voters) == 1 or started >= (len(voters) + 1) // 2 + 1

    @on_leader
    def _member_remove(self, call: Call, request: rpc_pb2.MemberRemoveRequest, now: float) -> None:
        if self._config.operated:
            call.error(MEMBERS_MANAGED_BY_OPERATOR)
            return
        configuration = self._member.configuration
        if request.ID not in configuration.members:
            call.error(MEMBER_NOT_FOUND)
            return
        if configuration.voters == {request.ID}:
            call.error(NOT_ENOUGH_STARTED_MEMBERS)
            return
        change = ConfigurationChange(remove=frozenset({request.ID}))
        self._change(call, change, now, lambda: rpc_pb2.MemberRemoveResponse(members=self._members()))

    @on_leader
    def _member_update(self, call: Call, request: rpc_pb2.MemberUpdateRequest, now: float) -> None:
        """Changes a member's peer URL. Its role and its disk binding do not change."""
        if self._config.operated:
            call.error(URLS_MANAGED_BY_OPERATOR)
            return
        urls = _checked_urls(request.peerURLs)
        if not urls:
            call.error(BAD_MEMBER_URLS)
            return
        known = {known_id: attributes(encoded) for known_id, encoded in self._member.configuration.members.items()}
        if request.ID not in known:
            call.error(MEMBER_NOT_FOUND)
            return
        if any(known_id != request.ID and member.peer_url in urls for known_id, member in known.items()):
            call.error(PEER_URLS_EXIST)
            return

        def build_response() -> Message:
            return rpc_pb2.MemberUpdateResponse(members=self._members())

        if known[request.ID].peer_url == urls[0]:
            self.respond_after_read_index(call, build_response, now)
            return
        updated = admin_pb2.Identity()
        updated.CopyFrom(known[request.ID])
        updated.peer_url = urls[0]
        self._change(
            call, ConfigurationChange(attributes={request.ID: encode_attributes(updated)}), now, build_response
        )

    @on_leader
    def _member_promote(self, call: Call, request: rpc_pb2.MemberPromoteRequest, now: float) -> None:
        raft = self._member.raft
        configuration = raft.configuration
        if request.ID not in configuration.members:
            call.error(MEMBER_NOT_FOUND)
            return
        if configuration.is_voter(request.ID):
            call.error(NOT_A_LEARNER)
            return
        if not is_caught_up(raft.status().members.get(request.ID), raft.config.election_ticks):
            call.error(LEARNER_NOT_READY)
            return
        change = ConfigurationChange(voters=configuration.voters | {request.ID})
        self._change(call, change, now, lambda: rpc_pb2.MemberPromoteResponse(members=self._members()))
