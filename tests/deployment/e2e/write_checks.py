"""Checks that the members of a cluster have every write that a `Writer` recorded as acknowledged."""

from __future__ import annotations

from raftkv_node.pb import rpc_pb2, rpc_pb2_grpc

from tests.deployment.e2e.kube import CLIENT_PORT, Kubectl, ScenarioError, member_pods
from tests.deployment.e2e.secure_clients import client_of
from tests.support.writer import Connect, History

LOST = "acknowledged"
"""The prefix of the message for a lost write."""


class LostWritesError(ScenarioError):
    """A member lacks acknowledged writes, or has keys that were never written. ``lost`` counts the former."""

    def __init__(self, lost: int, message: str) -> None:
        super().__init__(message)
        self.lost = lost


def missing_writes(address: str, history: History, *, serializable: bool, connect: Connect) -> list[str]:
    """Returns one member's problems: acknowledged keys that are missing or differ, and keys that were never written."""
    problems: list[str] = []
    found: dict[str, str] = {}
    key = history.prefix.encode()
    end = key[:-1] + bytes([key[-1] + 1])
    with connect(address) as channel:
        stub = rpc_pb2_grpc.KVStub(channel)
        while True:
            request = rpc_pb2.RangeRequest(key=key, range_end=end, limit=5000, serializable=serializable)
            answer = stub.Range(request, timeout=30)
            found.update({kv.key.decode(): kv.value.decode() for kv in answer.kvs})
            if not answer.more:
                break
            key = answer.kvs[-1].key + b"\0"
    for name, value in history.acknowledged.items():
        if found.get(name) != value:
            problems.append(f"{LOST} {name} is {found.get(name)!r}, not {value!r}")
    for name, value in found.items():
        if name not in history.acknowledged and history.maybe.get(name) != value:
            problems.append(f"{name} = {value!r} was never written")
    return problems


def check_writes(kubectl: Kubectl, cluster: str, history: History, connect: Connect | None = None) -> list[str]:
    """Checks that each member has every acknowledged write, and that the members' hashes agree.

    Uses both serializable and linearizable reads. ``connect`` defaults to a login as root, because hashes require
    that role. Returns the members' pods. Raises LostWritesError, or ScenarioError if the hashes differ.
    """
    members, connect = member_pods(kubectl, cluster), connect or client_of(kubectl, cluster, "root")
    hashes: dict[str, tuple[int, int]] = {}
    revision = 0
    for name, host in members.items():
        address = f"{host}:{CLIENT_PORT}"
        for serializable in (False, True):
            problems = missing_writes(address, history, serializable=serializable, connect=connect)
            if problems:
                kind = "serializable" if serializable else "linearizable"
                lost = sum(problem.startswith(LOST) for problem in problems)
                raise LostWritesError(lost, f"{name}, {kind}: {len(problems)} problems, e.g. {problems[:3]}")
        with connect(address) as channel:
            if not revision:
                revision = rpc_pb2_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=b"x")).header.revision
            answer = rpc_pb2_grpc.MaintenanceStub(channel).HashKV(rpc_pb2.HashKVRequest(revision=revision), timeout=30)
            hashes[name] = (answer.hash, answer.compact_revision)
    if len(set(hashes.values())) != 1:
        raise ScenarioError(f"the members' hashes differ at revision {revision}: {hashes}")
    return list(members)
