"""Tests the fault injector in states that a random schedule rarely reaches."""

import pytest
from raftkv_node.adr.manifest import State, read_manifest
from raftkv_node.pb.rpc_pb2 import PutRequest, RangeRequest
from raftkv_node.pb.rpc_pb2_grpc import KVStub

from tests.faults.chaos import disks
from tests.faults.chaos.configuration import Epoch, Medium, MemberSetup
from tests.faults.chaos.copies import Copies
from tests.faults.chaos.faults import Injector
from tests.faults.chaos.load import Record
from tests.faults.chaos.members import CALL_SECONDS
from tests.faults.chaos.run import Settings, running_cluster
from tests.faults.chaos.schedule import Kind, PlannedFault
from tests.support.polling import wait_until


@pytest.mark.long
def test_a_member_killed_while_opening_its_log_keeps_its_data_if_its_log_buffer_is_then_lost():
    if reason := disks.usable():
        pytest.skip(reason)
    record = Record()
    with running_cluster(Epoch((MemberSetup(Medium.MEMORY),)), Settings(1)) as cluster:
        (member,) = cluster.members
        with member.open_channel() as line:
            KVStub(line).Put(PutRequest(key=b"k", value=b"acknowledged"), timeout=CALL_SECONDS)
        member.kill()
        with member.disk.inject(disks.DiskFault(flush_ms=500)):
            member.start()
            wait_until("prepared manifest", lambda: read_manifest(member.data_dir).state is State.PREPARED)
            member.freeze()
        injector = Injector(cluster, record, Copies(cluster, record, "1"))
        injector.run([PlannedFault(Kind.RING_LOST, 0.0, 0.0, "1")], 0.0)
        assert injector.injected_faults and not injector.problems
        cluster.wait_healthy()
        assert " row=8 " in member.log_text()
        with member.open_channel() as line:
            assert KVStub(line).Range(RangeRequest(key=b"k"), timeout=CALL_SECONDS).kvs[0].value == b"acknowledged"


@pytest.mark.long
def test_members_resume_after_their_data_directories_were_moved(monkeypatch):
    monkeypatch.setattr("tests.faults.chaos.faults.MOVE_CHANCE", 1)
    record, epoch = Record(), Epoch((MemberSetup(Medium.MEMORY), MemberSetup(Medium.DISK), MemberSetup(Medium.DISK)))
    with running_cluster(epoch, Settings(1, disks=False)) as cluster:
        injector = Injector(cluster, record, Copies(cluster, record, "1"))
        injector.run([PlannedFault(Kind.FILES_DELETED, 0.0, 0.0, "1")], 0.0)
        assert injector.injected_faults and not injector.problems
        cluster.wait_healthy()
        assert any("the data directory is back" in member.log_text() for member in cluster.members)
