"""The most common commands of Debian's etcdctl against a standalone cluster."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from raftkv_node.pb import election_pb2, election_pb2_grpc, rpc_pb2, rpc_pb2_grpc

from tests.support.polling import wait_until
from tests.support.server.processes import START_SECONDS, Cluster, NodeProcess, channel, cluster, free_ports
from tools import binaries

ETCDCTL = binaries.ETCDCTL.find()
pytestmark = [pytest.mark.slow, pytest.mark.skipif(ETCDCTL is None, reason=binaries.ETCDCTL.skip_reason)]


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster(tmp_path_factory.mktemp("etcdctl"), 3, "adr") as made:
        yield made


def run(under_test: Cluster, *arguments: str, stdin: str = "", check: bool = True, endpoints: str = "") -> str:
    """Runs an etcdctl command and returns its output."""
    assert ETCDCTL is not None
    targets = endpoints or ",".join(one.endpoint for one in under_test.members)
    result = subprocess.run(
        [ETCDCTL, f"--endpoints={targets}", *arguments],
        input=stdin,
        capture_output=True,
        text=True,
        timeout=START_SECONDS,
        check=False,
    )
    if check:
        assert result.returncode == 0, result.stderr
    return result.stdout if check else result.stdout + result.stderr


def as_json(under_test: Cluster, *arguments: str, endpoints: str = "") -> Any:
    return json.loads(run(under_test, *arguments, "-w", "json", endpoints=endpoints))


def test_get_returns_the_values_that_put_wrote(three: Cluster) -> None:
    assert run(three, "put", "pets/cat", "meow") == "OK\n"
    assert run(three, "put", "pets/dog", "woof") == "OK\n"
    assert run(three, "get", "pets/cat") == "pets/cat\nmeow\n"
    assert run(three, "get", "--prefix", "pets/") == "pets/cat\nmeow\npets/dog\nwoof\n"
    assert run(three, "get", "--prefix", "pets/", "--keys-only", "--order=DESCEND").split() == ["pets/dog", "pets/cat"]
    assert as_json(three, "get", "--prefix", "pets/", "--limit=1")["count"] == 2
    assert run(three, "put", "pets/cat", "purr", "--prev-kv") == "OK\npets/cat\nmeow\n"
    assert run(three, "get", "pets/cat", "--consistency=s", endpoints=three.members[0].endpoint).startswith("pets/cat")


def test_a_write_to_any_member_is_readable_from_every_member(three: Cluster) -> None:
    for member in three.members:
        assert run(three, "put", "from", member.name, endpoints=member.endpoint) == "OK\n"
        for other in three.members:
            assert run(three, "get", "from", "--print-value-only", endpoints=other.endpoint).strip() == member.name


def test_del_deletes_a_key_or_a_prefix(three: Cluster) -> None:
    for number in range(3):
        run(three, "put", f"gone/{number}", "x")
    assert run(three, "del", "gone/0", "--prev-kv") == "1\ngone/0\nx\n"
    assert run(three, "del", "--prefix", "gone/") == "2\n"
    assert run(three, "get", "--prefix", "gone/") == ""


def test_a_transaction_runs_the_branch_that_its_comparison_selects(three: Cluster) -> None:
    run(three, "put", "guard", "open")
    text = 'value("guard") = "open"\n\nput guard closed\nget guard\n\nput guard broken\n\n'
    assert run(three, "txn", stdin=text) == "SUCCESS\n\nOK\n\nguard\nclosed\n"
    assert run(three, "txn", stdin=text).startswith("FAILURE")
    assert run(three, "get", "guard", "--print-value-only") == "broken\n"
    absent = 'create("never") = "0"\n\nget guard\n\n\n'
    assert run(three, "txn", stdin=absent) == "SUCCESS\n\nguard\nbroken\n"


def test_watch_prints_past_and_new_events(three: Cluster) -> None:
    start = as_json(three, "put", "seen/1", "a")["header"]["revision"]
    assert ETCDCTL is not None
    target = three.members[1].endpoint
    watch = subprocess.Popen(
        [ETCDCTL, f"--endpoints={target}", "watch", "--prefix", "seen/", f"--rev={start}", "--prev-kv"],
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert watch.stdout is not None
        ender = threading.Timer(START_SECONDS, watch.kill)
        ender.start()
        assert [watch.stdout.readline().strip() for _ in range(3)] == ["PUT", "seen/1", "a"]
        run(three, "put", "unseen", "x")
        run(three, "put", "seen/1", "b")
        run(three, "del", "seen/1")
        wanted = ["PUT", "seen/1", "a", "seen/1", "b", "DELETE", "seen/1", "b", "seen/1"]
        found: list[str] = []
        while len(found) < len(wanted) and (line := watch.stdout.readline()):
            if line.strip():
                found.append(line.strip())
        assert found == wanted
        ender.cancel()
    finally:
        watch.kill()
        watch.wait()


def test_compact_makes_older_revisions_unreadable(three: Cluster) -> None:
    first = as_json(three, "put", "old", "1")["header"]["revision"]
    for value in "234":
        last = as_json(three, "put", "old", value)["header"]["revision"]
    assert run(three, "get", "old", f"--rev={first}", "--print-value-only") == "1\n"
    run(three, "compact", str(last), "--physical=true")
    assert "required revision has been compacted" in run(three, "get", "old", f"--rev={first}", check=False)
    assert "required revision is a future revision" in run(three, "get", "old", f"--rev={last + 999}", check=False)
    assert run(three, "get", "old", "--print-value-only") == "4\n"


def test_member_list_and_endpoint_commands_report_all_members(three: Cluster) -> None:
    members = as_json(three, "member", "list")["members"]
    assert {one["name"] for one in members} == {"n1", "n2", "n3"}
    assert {one["peerURLs"][0] for one in members} == {one.peer_url for one in three.members}
    wait_until(
        "client URLs of all", lambda: all(one.get("clientURLs") for one in as_json(three, "member", "list")["members"])
    )
    table = run(three, "endpoint", "status", "-w", "table")
    assert re.findall(r"\btrue\b", table) == ["true"], table  # The borders differ between versions of etcdctl.
    statuses = as_json(three, "endpoint", "status")
    assert len({one["Status"]["header"]["cluster_id"] for one in statuses}) == 1
    assert len({one["Status"]["leader"] for one in statuses}) == 1
    assert run(three, "endpoint", "health", check=False).count("is healthy") == len(three.members)
    assert run(three, "alarm", "list") == ""
    assert run(three, "defrag").count("Finished defragmenting") == len(three.members)
    assert len({one["HashKV"]["hash"] for one in as_json(three, "endpoint", "hashkv")}) == 1


def test_an_alarm_that_was_raised_is_listed_and_disarmed(three: Cluster) -> None:
    request = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=7, alarm=rpc_pb2.NOSPACE)
    with channel(three.members[0].endpoint) as connection:
        rpc_pb2_grpc.MaintenanceStub(connection).Alarm(request, timeout=START_SECONDS)
    assert run(three, "alarm", "list") == "memberID:7 alarm:NOSPACE \n"
    assert "database space exceeded" in run(three, "put", "alarmed", "1", check=False)
    assert run(three, "alarm", "disarm") == "memberID:7 alarm:NOSPACE \n"
    assert run(three, "alarm", "list") == ""
    assert run(three, "put", "alarmed", "2") == "OK\n"


def test_move_leader_works_only_through_the_leaders_endpoint(three: Cluster) -> None:
    statuses = as_json(three, "endpoint", "status")
    leader = statuses[0]["Status"]["leader"]
    by_id = {one["Status"]["header"]["member_id"]: one["Endpoint"] for one in statuses}
    target = next(one for one in by_id if one != leader)
    refused = run(three, "move-leader", f"{target:x}", check=False, endpoints=by_id[target])
    assert "no leader endpoint given" in refused
    assert "bad leader transferee" in run(three, "move-leader", "99", check=False)
    assert "Leadership transferred" in run(three, "move-leader", f"{target:x}")
    assert {one["Status"]["leader"] for one in as_json(three, "endpoint", "status")} == {target}


def test_lease_commands_grant_renew_list_and_revoke_a_lease(three: Cluster) -> None:
    granted = run(three, "lease", "grant", "100")
    lease = granted.split()[1]
    assert granted == f"lease {lease} granted with TTL(100s)\n"
    run(three, "put", "held/1", "x", f"--lease={lease}")
    assert run(three, "lease", "keep-alive", "--once", lease) == f"lease {lease} keepalived with TTL(100)\n"
    told = run(three, "lease", "timetolive", "--keys", lease)
    assert re.fullmatch(
        rf"lease {lease} granted with TTL\(100s\), remaining\(9\ds\), attached keys\(\[held/1\]\)\n", told
    )
    assert lease in run(three, "lease", "list").split()
    assert run(three, "lease", "revoke", lease) == f"lease {lease} revoked\n"
    assert run(three, "get", "held/1") == ""
    assert run(three, "lease", "timetolive", lease) == f"lease {lease} already expired\n"
    assert "requested lease not found" in run(three, "lease", "revoke", lease, check=False)


def test_a_lock_provides_mutual_exclusion(three: Cluster) -> None:
    """etcdctl implements locks on the client side, with a lease, transactions and watches."""
    script = "get count --print-value-only"
    counted = f"v=$('{ETCDCTL}' --endpoints={three.members[0].endpoint} {script}); "
    counted += f"'{ETCDCTL}' --endpoints={three.members[1].endpoint} put count $((v + 1))"
    run(three, "put", "count", "0")
    threads = [threading.Thread(target=run, args=(three, "lock", "mine", "--", "sh", "-c", counted)) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(START_SECONDS)
    assert run(three, "get", "count", "--print-value-only") == "4\n"


def test_a_write_guarded_by_a_lock_key_succeeds_only_for_the_holder(three: Cluster) -> None:
    """The comparison that docs/locks.md names."""
    txn = f"'{ETCDCTL}' --endpoints={three.members[0].endpoint} txn"
    script = f"""printf 'create("%s") > "0"\\n\\nput fenced %s\\n\\n\\n\\n' "$KEY" yes | {txn}"""
    assert "SUCCESS" in run(three, "lock", "mine", "--", "sh", "-c", f'KEY="$ETCD_LOCK_KEY"; {script}')
    assert "FAILURE" in run(three, "lock", "mine", "--", "sh", "-c", f"KEY=mine/of-another-session; {script}")


def test_the_next_candidate_is_elected_when_the_leader_resigns(three: Cluster) -> None:
    """etcdctl implements elections on the client side. The Election service reports the same leader."""
    assert ETCDCTL is not None
    target = f"--endpoints={three.members[1].endpoint}"
    commands = (["-l", "office"], ["office", "ann"], ["office", "bob"])
    listener, ann, bob = (
        subprocess.Popen([ETCDCTL, target, "elect", *one], stdout=subprocess.PIPE, text=True) for one in commands
    )
    ender = threading.Timer(START_SECONDS, lambda: [one.kill() for one in (listener, ann, bob)])
    ender.start()
    try:
        assert listener.stdout is not None
        first = [listener.stdout.readline().strip() for _ in range(2)]
        with grpc.insecure_channel(three.members[2].endpoint) as channel:
            elections = election_pb2_grpc.ElectionStub(channel)
            leader = elections.Leader(election_pb2.LeaderRequest(name=b"office"), timeout=20).kv
        assert first == [leader.key.decode(), leader.value.decode()]
        wait_until("candidate", lambda: run(three, "get", "--prefix", "office/", "--keys-only").count("office/") == 2)
        (ann if leader.value == b"ann" else bob).send_signal(signal.SIGINT)
        second = [listener.stdout.readline().strip() for _ in range(2)]
        assert {first[1], second[1]} == {"ann", "bob"}
    finally:
        ender.cancel()
        for one in (listener, ann, bob):
            one.kill()
            one.wait()


def test_snapshot_status_reads_the_file_that_snapshot_save_wrote(three: Cluster, tmp_path: Path) -> None:
    run(three, "put", "saved", "x")
    path = str(tmp_path / "db")
    assert f"Snapshot saved at {path}" in run(three, "snapshot", "save", path, endpoints=three.members[0].endpoint)
    assert as_json(three, "snapshot", "status", path)["totalKey"] > 0


def test_a_member_is_added_started_promoted_and_removed(tmp_path: Path) -> None:
    """The manual procedure, as with etcd: member add --learner, start with state "existing", promote, remove."""
    with cluster(tmp_path, 1, "adr") as made:
        first = made.members[0]
        ports = free_ports(2)
        joiner = NodeProcess("n2", tmp_path / "n2", *ports)
        added = run(made, "member", "add", "n2", f"--peer-urls={joiner.peer_url}", "--learner")
        assert 'ETCD_INITIAL_CLUSTER_STATE="existing"' in added
        assert "Peer URLs already exists" in run(
            made, "member", "add", "n3", f"--peer-urls={joiner.peer_url}", "--learner", check=False
        )
        assert "too many learner" in run(
            made, "member", "add", "n3", "--peer-urls=http://127.0.0.1:1", "--learner", check=False
        )
        joiner.arguments = [
            *("--initial-cluster", f"n1={first.peer_url},n2={joiner.peer_url}", "--initial-cluster-state", "existing"),
            *("--minimum-durability", "process"),
        ]
        run(made, "put", "before", "joining")
        joiner.start()
        try:
            _promote(made)
            made.members.append(joiner)
        finally:
            if joiner not in made.members:
                joiner.kill()
                print(joiner.log_text())
        members = as_json(made, "member", "list")["members"]
        identifier = next(one["ID"] for one in members if one["peerURLs"] == [joiner.peer_url])
        read = run(made, "get", "before", "--print-value-only", endpoints=joiner.endpoint)
        assert read == "joining\n"
        assert "removed from cluster" not in run(made, "member", "remove", "99", check=False)
        removed = run(made, "member", "remove", f"{identifier:x}", endpoints=first.endpoint)
        assert f"Member {identifier:16x} removed" in removed  # etcdctl pads short IDs
        assert len(as_json(made, "member", "list", endpoints=first.endpoint)["members"]) == 1
        assert run(made, "put", "after", "removal", endpoints=first.endpoint) == "OK\n"


def _promote(made: Cluster) -> None:
    """Tries to promote the learner. Until it is in sync, the request fails with etcd's errors."""
    members = as_json(made, "member", "list")["members"]
    learner = next(one for one in members if one.get("isLearner"))

    def promoted() -> bool:
        answer = run(made, "member", "promote", f"{learner['ID']:x}", check=False)
        return "promoted" in answer or "can only promote a learner member\n" in answer

    wait_until("promotion", promoted)


def test_a_member_added_as_a_voter_votes_once_it_has_caught_up(tmp_path: Path) -> None:
    """etcd counts the new voter at once. RaftKV waits until it has the log, so the quorum is never at risk."""
    with cluster(tmp_path, 1, "disk", ("--minimum-durability", "process")) as made:
        first = made.members[0]
        joiner = NodeProcess("n2", tmp_path / "n2", *free_ports(2))
        run(made, "member", "add", "n2", f"--peer-urls={joiner.peer_url}")
        assert run(made, "put", "still", "served") == "OK\n"
        joiner.arguments = [
            *("--initial-cluster", f"n1={first.peer_url},n2={joiner.peer_url}", "--initial-cluster-state", "existing"),
            *("--minimum-durability", "process"),
        ]
        joiner.start()
        made.members.append(joiner)

        def votes() -> bool:
            members = as_json(made, "member", "list", endpoints=first.endpoint)["members"]
            return len(members) == 2 and not any(one.get("isLearner") for one in members)

        wait_until("second voter", votes)
        assert run(made, "get", "still", "--print-value-only", endpoints=joiner.endpoint) == "served\n"
