"""The audit log's settings, and its limits when the destination is slow, full or broken."""

from __future__ import annotations

import json
import os
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from raftkv_node import _engine
from raftkv_node.api.methods import Method
from raftkv_node.config.errors import ConfigError
from raftkv_node.config.loading import parse_arguments
from raftkv_node.pb import rpc_pb2
from raftkv_node.server.request_logs import audit_log
from raftkv_node.server.request_logs.audit_log import AuditLog, open_audit_output
from raftkv_node.server.request_logs.audit_policy import AuditPolicy
from raftkv_node.server.runtime.output import Output

DRAIN_SECONDS = 60
CALLERS: Any = SimpleNamespace(user_of=lambda _: "", has_admin_token=lambda _: False, auth_enabled=False)
PUT = rpc_pb2.PutRequest(key=b"/" + b"k" * 4000).SerializeToString()


def log_to(output: Output) -> AuditLog:
    return AuditLog(AuditPolicy([b"/"], []), output, "n1", CALLERS)


def call(log: AuditLog, method: Method, message: bytes, times: int = 1) -> None:
    for _ in range(times):
        log.calls_arrived(method, [1], [message], None)
        log.call_ended(1, 0, "", b"")
        log.flush()


def file_output(path: Path) -> Output:
    flags = [f"--audit-log-path={path}", "--audit-log-max-size=1Mi", "--audit-log-max-backups=2"]
    return open_audit_output(parse_arguments(flags, {}))


@pytest.mark.slow
def test_audit_records_are_dropped_and_counted_without_delaying_calls_while_the_output_is_blocked() -> None:
    reading, writing = os.pipe()
    output = Output(writing, audit_log.MAX_QUEUED_BYTES)
    log = log_to(output)
    call(log, Method.PUT, PUT, 3000)
    call(log, Method.AUTH_DISABLE, b"")
    assert log.records == 3001 and 1500 < log.dropped_records < 3000
    lines: list[bytes] = []
    with os.fdopen(reading, "rb") as pipe:
        reader = threading.Thread(target=lambda: lines.extend(pipe))
        reader.start()
        assert output.drain(DRAIN_SECONDS)
        os.close(writing)
        reader.join()
    records = [json.loads(line) for line in lines]
    assert sum(record["event"] == "audit" for record in records) == 3001 - log.dropped_records
    assert sum(record.get("records", 0) for record in records) == log.dropped_records
    assert records[-1]["method"] == "AuthDisable", "writes to keys cannot displace it"


@pytest.mark.slow
def test_a_flood_of_unauthenticated_calls_does_not_drop_audit_records_of_authenticated_users(tmp_path: Path) -> None:
    output = open_audit_output(parse_arguments([f"--audit-log-path={tmp_path / 'audit.log'}"], {}))
    callers: Any = SimpleNamespace(user_of=lambda _: "", has_admin_token=lambda _: False, auth_enabled=False)
    log = AuditLog(AuditPolicy([], []), output, "n1", callers)
    while not log.dropped_records:
        log.calls_arrived(Method.AUTH_DISABLE, [log.records + 2], [b""], None)
    callers.user_of = lambda _: "root"
    call(log, Method.AUTH_DISABLE, b"")
    assert output.drain(DRAIN_SECONDS)
    assert '"user":"root"' in (tmp_path / "audit.log").read_text()


@pytest.mark.parametrize("method", [Method.AUTHENTICATE, Method.USER_DELETE, Method.PUT, Method.WATCH])
def test_unauthenticated_calls_cannot_evict_audit_records_through_log_rotation(tmp_path: Path, method: Method) -> None:
    output, now = file_output(tmp_path / "audit.log"), [0.0]
    callers: Any = SimpleNamespace(user_of=lambda _: "root", has_admin_token=lambda _: False, auth_enabled=True)
    callers.when_identified = lambda _, done: done("")
    log = AuditLog(AuditPolicy([b"/"], [b"/"]), output, "n1", callers, monotonic=lambda: now[0])
    watch = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"/" * 4000)).SerializeToString()

    def fail() -> None:
        if method == Method.WATCH:
            log.stream_event((_engine.EV_STREAM_OPEN, 1, method, None))
            log.stream_event((_engine.EV_STREAM_MESSAGE, 1, watch))
        else:
            log.calls_arrived(method, [1], [PUT], None)  # The first field of each request is a name or a key.
        log.call_ended(1, 3, "rejected", b"")
        log.flush()
        assert output.drain(DRAIN_SECONDS)

    call(log, Method.AUTH_ENABLE, b"")
    callers.user_of = lambda _: ""
    for _ in range(1000):
        fail()
    dropped = log.dropped_records
    call(log, Method.AUTHENTICATE, b"")
    now[0] += 60
    fail()
    assert log.dropped_records == dropped > 900, "a correct login is recorded, and later a failed call too"
    records = [json.loads(line) for line in (tmp_path / "audit.log").read_text().splitlines()]
    assert records[0]["method"] == "AuthEnable"
    assert sum(record.get("records", 1) for record in records) == log.records


@pytest.mark.slow
def test_the_records_of_calls_in_progress_are_bounded_and_written_at_shutdown(tmp_path: Path) -> None:
    output = open_audit_output(parse_arguments([f"--audit-log-path={tmp_path / 'audit.log'}"], {}))
    log = log_to(output)
    log.calls_arrived(Method.PUT, list(range(3000)), [PUT] * 3000, None)
    assert 1000 < log.dropped_records < 1500
    log.close()
    assert output.drain(DRAIN_SECONDS)
    records = [json.loads(line) for line in (tmp_path / "audit.log").read_text().splitlines()]
    assert [record["code"] for record in records if "code" in record] == ["Unavailable"] * (3000 - log.dropped_records)


def test_pending_calls_of_one_user_do_not_cause_audit_records_of_another_user_to_be_dropped(tmp_path: Path) -> None:
    output = file_output(tmp_path / "audit.log")
    callers: Any = SimpleNamespace(user_of=lambda _: "greedy", has_admin_token=lambda _: False, auth_enabled=True)
    log = AuditLog(AuditPolicy([b"/"], []), output, "n1", callers)
    log.calls_arrived(Method.PUT, list(range(2, 3002)), [PUT] * 3000, None)
    dropped = log.dropped_records
    callers.user_of = lambda _: "modest"
    call(log, Method.PUT, PUT)
    log.call_ended(2, 0, "", b"")
    callers.user_of = lambda _: "greedy"
    call(log, Method.PUT, PUT)
    assert output.drain(DRAIN_SECONDS)
    assert log.dropped_records == dropped > 0
    assert '"user":"modest"' in (tmp_path / "audit.log").read_text()


def test_an_audit_record_names_a_user_who_is_authenticated_after_the_call_arrives(tmp_path: Path) -> None:
    output = file_output(tmp_path / "audit.log")
    log = log_to(output)
    log.calls_arrived(Method.AUTH_DISABLE, [7], [b""], None)
    log.identified([6, 7], "root")
    log.call_ended(7, 0, "", b"")
    assert output.drain(DRAIN_SECONDS)
    assert json.loads((tmp_path / "audit.log").read_text())["user"] == "root"


def test_files_are_private_and_limited_in_size_and_number(tmp_path: Path) -> None:
    output = file_output(tmp_path / "audit.log")
    log = log_to(output)
    for _ in range(6):
        call(log, Method.PUT, PUT, 200)
        assert output.drain(DRAIN_SECONDS)
    files = list(tmp_path.iterdir())
    assert (len(files), log.dropped_records) == (3, 0)
    for file in files:
        assert file.stat().st_size <= 1 << 20 and file.stat().st_mode & 0o777 == 0o600
        assert all(json.loads(line)["method"] == "Put" for line in file.read_text().splitlines())


def test_a_file_that_cannot_be_rotated_does_not_grow(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError

    output = file_output(tmp_path / "audit.log")
    log = log_to(output)
    monkeypatch.setattr(Path, "rename", refuse)
    call(log, Method.PUT, PUT, 400)
    assert output.drain(DRAIN_SECONDS)
    assert (tmp_path / "audit.log").stat().st_size <= 1 << 20
    assert log.dropped_records == 400 - (tmp_path / "audit.log").read_text().count('"Put"') > 0


def test_a_write_that_fails_halfway_does_not_damage_later_lines(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    output = file_output(tmp_path / "audit.log")
    log = log_to(output)
    write, sizes = os.write, [10]

    def fill_disk(descriptor: int, data: bytes) -> int:
        if descriptor != output.fileno():
            return write(descriptor, data)
        if not sizes:
            raise OSError("no space left")
        return write(descriptor, data[: sizes.pop()])

    with monkeypatch.context() as patched:
        patched.setattr(os, "write", fill_disk)
        call(log, Method.AUTH_ENABLE, b"")
        assert output.drain(DRAIN_SECONDS)
    call(log, Method.AUTH_DISABLE, b"")
    assert output.drain(DRAIN_SECONDS)
    cut_off, notice, record = (tmp_path / "audit.log").read_text().splitlines()
    assert (len(cut_off), json.loads(notice)["records"], json.loads(record)["method"]) == (10, 1, "AuthDisable")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--audit-read-prefixes=/a"], "--audit-read-prefixes requires --audit-log-path"),
        (["--audit-log-path=stderr"], "use stdout or a file"),
        (["--audit-log-path=-", "--log-outputs=stdout"], "stdout is also in --log-outputs"),
        (["--audit-log-path=./a.log", "--log-outputs=a.log"], "is also in --log-outputs"),
        (["--audit-log-path=a.log", "--audit-log-max-size=1k"], "must be at least 1Mi"),
    ],
)
def test_invalid_settings_are_rejected(arguments: list[str], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        parse_arguments(arguments, {})
