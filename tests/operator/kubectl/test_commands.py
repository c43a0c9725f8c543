"""``kubectl raftkv`` from its arguments to its exit code, against a small server with a recorded cluster."""

from __future__ import annotations

import errno
import gc
import json
import os
import tarfile
from pathlib import Path

import pytest
from raftkv_operator.api import constants
from raftkv_operator.api.types import Object
from raftkv_operator.kubectl import bug_report, commands, main
from raftkv_operator.kubectl.table import Screen

from tests.support.operator.kubectl_server import Server, server

pytestmark = pytest.mark.slow

__all__ = ["server"]  # fixtures


def test_status_shows_a_named_cluster_or_lists_all_clusters(server: Server, capsys: pytest.CaptureFixture[str]) -> None:
    assert main.main(["status", "demo"]) == 0
    assert "demo in shop: Recovering" in (shown := capsys.readouterr().out) and "0% of 64.0 MiB" in shown
    assert main.main(["status", "demo", "-o", "json"]) == 0
    assert json.loads(capsys.readouterr().out)["members"][0]["lagEntries"] == 0
    assert main.main(["status", "-o", "json"]) == 0
    assert [one["name"] for one in json.loads(capsys.readouterr().out)["clusters"]] == ["demo"]
    assert main.main(["status", "other"]) == main.EXIT_FAILED
    assert "RaftKVCluster other not found in namespace shop" in capsys.readouterr().err


@pytest.mark.parametrize("arguments", [["demo"], [], ["-o", "json"]])
def test_status_shows_failing_backups_until_they_succeed(
    server: Server, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, arguments: list[str]
) -> None:
    def resource(day: int, cluster: str = "demo", **status: object) -> Object:
        metadata = {"name": f"day-{day}", "namespace": "shop", "creationTimestamp": f"2026-01-0{day}T00:00:00Z"}
        return {"metadata": metadata, "spec": {"cluster": cluster}, "status": status}

    def shown() -> set[str]:
        assert main.main(["status", *arguments]) == 0
        text = capsys.readouterr().out
        return {word for word in ("AccessDenied", "NoSuchBucket") if word in text}

    ready = {"type": "Ready", "status": "False", "message": "AccessDenied"}
    taken = [resource(1, phase="Failed", message="NoSuchBucket"), resource(2, "other", phase="Completed"), resource(3)]
    lists = {
        "raftkvclusters": {"items": [server.record["cluster"]] * 2},
        "raftkvbackupschedules": {"items": [resource(9, conditions=[ready])]},
        "raftkvbackups": {"items": taken},
    }
    answer = server.answer
    monkeypatch.setattr(server, "answer", lambda path: lists.get(path.rpartition("/")[2]) or answer(path))
    assert shown() == {"AccessDenied", "NoSuchBucket"}
    ready["status"], taken[-1]["status"]["phase"] = "True", "Completed"
    assert shown() == set()


@pytest.mark.parametrize("forbidden", ["/raftkvbackups", "/proxy/", "/pods", "/events", "/persistentvolumeclaims"])
def test_the_status_command_reports_rbac_errors_and_still_shows_the_readable_resources(
    server: Server, capsys: pytest.CaptureFixture[str], forbidden: str
) -> None:
    server.forbidden = forbidden
    assert main.main(["status", "demo"]) == 0
    shown = capsys.readouterr().out
    assert "demo-3   Voter    no" in shown and "Could not read" in shown and "no right to it" in shown


@pytest.mark.parametrize(
    ("command", "arguments", "patch"),
    [
        ("hibernate", [], {"spec": {"replicas": 0}}),
        ("move-leader", ["zone-c"], {"spec": {"consensus": {"leaderPreference": ["zone-c"]}}}),
        ("leave-hosts", ["node-9"], {"spec": {"scheduling": {"leaveHosts": ["node-9"]}}}),
        ("leave-hosts", ["node-9", "node-8"], {"spec": {"scheduling": {"leaveHosts": ["node-8", "node-9"]}}}),
        ("replace", ["--after=5m"], {"spec": {"nodeLossPolicy": {"replaceAfter": "5m"}}}),
    ],
)
def test_commands_that_modify_a_cluster_send_the_same_patch_with_and_without_dry_run(
    server: Server,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    command: str,
    arguments: list[str],
    patch: Object,
) -> None:
    monkeypatch.setattr(commands, "screen", lambda: Screen(40))  # commands must not be wrapped
    assert main.main([command, "demo", *arguments, "--dry-run"]) == 0
    assert "nothing was changed" in (said := capsys.readouterr().out) and json.dumps(patch) in said
    assert main.main([command, "demo", *arguments]) == 0
    (tried, first), (made, second) = server.edits
    assert tried["dryRun"] == ["All"] and "dryRun" not in made
    assert first == second == {**patch, "metadata": {"uid": server.record["cluster"]["metadata"]["uid"]}}


@pytest.mark.parametrize("dry_run", [False, True])
@pytest.mark.parametrize(
    "words",
    [
        "hibernate",
        "wake",
        "restart",
        "move-leader zone-c",
        "leave-hosts node-9",
        "replace --after=5m",
        "certificates --renew",
    ],
)
def test_commands_that_modify_a_cluster_support_json_output(
    server: Server, capsys: pytest.CaptureFixture[str], words: str, dry_run: bool
) -> None:
    command, *more = words.split()
    server.record["cluster"]["spec"] |= {"tls": {}, "paused": True, "replicas": 0 if command == "wake" else 3}
    assert main.main([command, "demo", *more, "-o", "json", *["--dry-run"] * dry_run]) == 0
    told, ((_, sent),) = json.loads(capsys.readouterr().out), server.edits
    assert (told["name"], told["namespace"], told["dryRun"]) == ("demo", "shop", dry_run)
    del sent["metadata"]["uid"]
    assert {"metadata": {}, **told["patch"]} == sent
    assert told["outlook"] and "spec.paused" in told["remark"] and told["command"].startswith("kubectl patch")


def test_the_logs_and_report_commands_support_json_output(server: Server, capsys: pytest.CaptureFixture[str]) -> None:
    assert main.main(["logs", "demo", "-o", "json"]) == 0
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert len(lines) == 4 and lines[2] == {"member": "demo-2", "line": "demo-2 has begun"}
    assert main.main(["report", "demo", "bug.tar.gz", "-o", "json"]) == 0
    told = json.loads(capsys.readouterr().out)
    assert Path(told["file"]).is_file() and any("the log of demo-3-0" in one for one in told["missing"])


def test_the_replace_and_move_leader_commands_resolve_member_names_to_ids(server: Server) -> None:
    cluster = server.record["cluster"]
    first = cluster["status"]["members"][0]["id"]
    assert main.main(["replace", "demo", "1"]) == main.main(["move-leader", "demo", "demo-1"]) == 0
    cluster["spec"]["replaceMembers"] = [first]
    assert main.main(["replace", "demo", "--keep=demo-1"]) == 0
    assert main.main(["replace", "demo", "2", "--after=5m"]) == constants.EXIT_USAGE
    assert [sent["spec"] for _, sent in server.edits] == [
        {"replaceMembers": [first]},
        {"consensus": {"moveLeader": {"memberID": first, "term": cluster["status"]["term"]}}},
        {"replaceMembers": []},
    ]


def test_a_command_with_nothing_to_change_fails_and_sends_no_patch(
    server: Server, capsys: pytest.CaptureFixture[str]
) -> None:
    for command in ("wake", "replace"):
        assert main.main([command, "demo"]) == main.EXIT_FAILED
        assert capsys.readouterr().err.startswith("kubectl raftkv ")
    assert not server.edits


def test_the_certificates_command_lists_renews_and_rotates(server: Server, capsys: pytest.CaptureFixture[str]) -> None:
    cluster = server.record["cluster"]
    assert main.main(["certificates", "demo"]) == 0
    assert "has not reported the certificates yet" in capsys.readouterr().out
    listed = [{"secret": "demo-tls", "expires": "2027-03-01T00:00:00Z"}]
    cluster["status"]["tls"] = {"clients": "Both", "peers": "Required", "certificates": listed}
    assert main.main(["certificates", "demo"]) == 0
    shown = capsys.readouterr().out
    assert "demo-tls   members   2027-03-01T00:00:00Z" in shown and "with or without TLS" in shown
    assert main.main(["certificates", "demo", "-o", "json"]) == 0
    assert json.loads(capsys.readouterr().out)["tls"]["certificates"] == listed
    for flag, name in (("--renew", constants.ANNOTATION_RENEW), ("--rotate-ca", constants.ANNOTATION_ROTATE)):
        assert main.main(["certificates", "demo", flag]) == 0
        assert list(server.edits[-1][1]["metadata"]["annotations"]) == [name]
    capsys.readouterr()
    cluster["spec"]["tls"] = {"issuerRef": {"name": "company"}}
    assert main.main(["certificates", "demo", "--renew"]) == main.EXIT_FAILED
    assert "managed by cert-manager" in capsys.readouterr().err


def test_log_lines_of_several_members_are_prefixed_with_the_member_name(
    server: Server, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.main(["logs", "demo"]) == 0
    said = capsys.readouterr()
    assert said.out.splitlines()[:3] == ["demo-1: demo-1 has begun", "demo-1: and serves", "demo-2: demo-2 has begun"]
    assert said.err.startswith("demo-3: "), "its pod has no log yet"
    assert main.main(["logs", "demo", "2"]) == 0 and capsys.readouterr().out == "demo-2 has begun\nand serves\n"
    assert main.main(["logs", "demo", "3"]) == main.main(["logs", "demo", "x"]) == main.EXIT_FAILED


def test_the_logs_command_stops_without_warnings_on_a_broken_pipe(
    server: Server, monkeypatch: pytest.MonkeyPatch, recwarn: pytest.WarningsRecorder
) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "w", buffering=1) as closed:
        monkeypatch.setattr("sys.stdout", closed)
        assert main.main(["logs", "demo"]) == main.EXIT_PIPE
    gc.collect()
    assert not [str(one.message) for one in recwarn]


def test_a_bug_report_archive_is_complete_has_mode_0600_and_overwrites_no_file(
    server: Server, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.main(["report", "demo", "bug.tar.gz"]) == 0
    path = Path("bug.tar.gz")
    assert path.stat().st_mode & 0o777 == 0o600
    with tarfile.open(path) as found:
        names = {name.removeprefix("bug/") for name in found.getnames()}
        log = found.extractfile("bug/logs/demo-1-0.log")
        assert log is not None and log.read() == b"demo-1 has begun\nand serves\n"
    assert {"status.txt", "status.json", "cluster.yaml", "pods.yaml", "events.yaml", "versions.json"} <= names
    assert "the log of demo-3-0" in capsys.readouterr().err
    assert main.main(["report", "demo", "bug.tar.gz"]) == main.EXIT_FAILED, "an existing file is not overwritten"
    assert main.main(["report", "demo", "no/such/folder.tar.gz"]) == main.EXIT_FAILED


def test_a_bug_report_keeps_the_newest_lines_of_a_large_pod_log(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bug_report, "LOG_BYTES", 20)
    assert main.main(["report", "demo", "bug.tar.gz"]) == 0
    with tarfile.open("bug.tar.gz") as found:
        log = found.extractfile("bug/logs/demo-1-0.log")
        assert log is not None and log.read() == b"and serves\n"


def test_usage_errors_send_no_api_request(server: Server, capsys: pytest.CaptureFixture[str]) -> None:
    assert main.main(["hibernate"]) == main.main(["move-leader", "demo"]) == constants.EXIT_USAGE
    assert main.main(["wake", "demo", "--replicas=0"]) == main.main(["status", "-x"]) == constants.EXIT_USAGE
    assert main.main(["status", "--help"]) == 0
    assert not server.requested
    assert main.main(["status", "--kubeconfig=none"]) == main.main(["status", "--context=none"]) == main.EXIT_FAILED
    assert "Traceback" not in capsys.readouterr().err


def test_color_is_enabled_on_a_terminal_unless_no_color_is_set(monkeypatch: pytest.MonkeyPatch) -> None:
    assert commands.screen() == Screen()
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "72")
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    assert commands.screen() == Screen(72, colours=True)
    monkeypatch.setenv("NO_COLOR", "1")
    assert commands.screen() == Screen(72)


@pytest.mark.parametrize("method", ["addfile", "close"])
def test_a_partial_bug_report_is_deleted_if_the_disk_is_full(
    server: Server, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], method: str
) -> None:
    """A small archive is buffered, so the error occurs only when the archive is closed."""
    original = getattr(tarfile.TarFile, method)

    def fail(*arguments: object) -> None:
        original(*arguments)
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(tarfile.TarFile, method, fail)
    assert main.main(["report", "demo", "bug.tar.gz"]) == main.EXIT_FAILED
    assert "bug.tar.gz: No space left on device" in capsys.readouterr().err
    assert not Path("bug.tar.gz").exists()


@pytest.mark.parametrize(
    ("path", "item"), [("/statefulsets", "statefulsets"), ("/events", "Events"), ("/version", "the versions")]
)
def test_a_bug_report_lists_forbidden_resources_as_missing(server: Server, path: str, item: str) -> None:
    server.forbidden = path
    assert main.main(["report", "demo", "bug.tar.gz"]) == 0
    with tarfile.open("bug.tar.gz") as archive:
        missing = archive.extractfile("bug/missing.txt")
        assert missing is not None and "bug/pods.yaml" in archive.getnames()
        assert any(line.startswith(item.encode()) and b"Forbidden" in line for line in missing)
