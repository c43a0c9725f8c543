"""`raftkv follow` with a replica cluster that has a NOSPACE alarm."""

from __future__ import annotations

import pytest
from raftkv_node.pb import rpc_pb2
from raftkv_node.remote.client import connect, stub

from tests.support.commands import Command
from tests.support.polling import wait_until
from tests.support.server.processes import cluster
from tests.support.server.users import Client


@pytest.mark.slow
def test_a_nospace_alarm_on_the_replica_cluster_pauses_replication_and_fails_a_cutover(tmp_path):
    with (
        cluster(tmp_path / "a", 1, "adr") as first,
        cluster(tmp_path / "b", 1, "adr") as second,
        connect(second.members[0].endpoint, None, None, None) as channel,
    ):
        source, replica = first.members[0], second.members[0]

        def alarm(action):
            request = rpc_pb2.AlarmRequest(action=action, memberID=replica_id, alarm=rpc_pb2.NOSPACE)
            return stub("Maintenance", channel).Alarm(request, wait_for_ready=True, timeout=60).alarms

        def restart(flag):
            replica.stop()
            replica.arguments.append(flag)
            replica.start()

        def wait_for(text, count=1):
            wait_until(text, lambda: command.output.count(text) >= count or not command.process.is_alive())
            assert command.process.is_alive(), command.output

        replica_id = Client(replica).kv.Range(rpc_pb2.RangeRequest(key=b"a")).header.member_id
        words = ["follow", "--buffer=.", "--source", source.endpoint, "--endpoints", replica.endpoint]
        Client(source).kv.Put(rpc_pb2.PutRequest(key=b"a"))
        restart("--quota-backend-bytes=1")
        wait_until("the alarm", lambda: alarm("GET"))
        command = Command(tmp_path / "follow", words, "")
        try:
            wait_for("--quota-backend-bytes")
            restart("--quota-backend-bytes=100000000")
            wait_for("the snapshot is loaded")
            alarm("ACTIVATE")
            Client(source).kv.Put(rpc_pb2.PutRequest(key=b"b"))
            wait_for("--quota-backend-bytes", 2)
            cutover = Command(tmp_path / "cutover", [*words, "--cutover"], "")
            assert cutover.finish() == 1 and "--quota-backend-bytes" in cutover.output
            Client(source).kv.Put(rpc_pb2.PutRequest(key=b"c"))
            alarm("DEACTIVATE")
            wait_until("the last key", lambda: Client(replica).kv.Range(rpc_pb2.RangeRequest(key=b"c")).count)
            assert command.output.count("loading a snapshot") == 1
        finally:
            command.process.kill()
