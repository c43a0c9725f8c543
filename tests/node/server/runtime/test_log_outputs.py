"""Log levels, destinations and rotation."""

import gzip
import json
import os

import pytest
from raftkv_node.config.errors import ConfigError
from raftkv_node.config.loading import parse_arguments
from raftkv_node.config.values import LogRotation
from raftkv_node.server.runtime.log_outputs import LogFile, open_logger

DRAIN_TIMEOUT_SECONDS = 60


def parse(*arguments):
    return parse_arguments(arguments, {})


@pytest.mark.parametrize(
    ("argument", "level"),
    [("--log-level=panic", "error"), ("--log-level=fatal", "error"), ("--log-level=WARN", "warn"), ("-debug", "debug")],
)
def test_etcd_log_levels_are_accepted(argument, level):
    assert parse(argument).log_level == level


def test_each_destination_gets_each_line_once(tmp_path, capsys, monkeypatch):
    files = []
    monkeypatch.setattr("raftkv_node.server.runtime.log_outputs.drain_at_exit", files.append)
    path = tmp_path / "etcd.log"
    path.write_text("earlier\n")
    logger = open_logger(parse(f"--log-outputs=stdout,default,systemd/journal,{path}", "--log-format=json"))
    logger.debug("hidden")
    logger.info("shown")
    assert files[0].drain(DRAIN_TIMEOUT_SECONDS)
    out, err = capsys.readouterr()
    assert json.loads(out)["event"] == "shown"
    assert (err, path.read_text()) == (out, f"earlier\n{out}")


def test_logging_falls_back_to_stderr_if_the_log_file_cannot_be_opened(tmp_path, capsys):
    open_logger(parse(f"--log-outputs={tmp_path}/missing/etcd.log")).info("shown")
    first, second = capsys.readouterr().err.splitlines()
    assert "cannot open the log file" in first and "missing/etcd.log" in first
    assert second.endswith("shown")


def write_lines(path, rotation, count):
    file = LogFile(path, rotation)
    for number in range(count):
        file.write(f"line {number}\n".encode())
    assert file.drain(DRAIN_TIMEOUT_SECONDS)


@pytest.mark.parametrize("compress", [False, True])
def test_rotation_keeps_the_newest_backups(tmp_path, compress):
    path = tmp_path / "etcd.log"
    write_lines(path, LogRotation(max_bytes=14, max_backups=2, compress=compress), 9)
    read = gzip.decompress if compress else bytes
    backups = sorted(tmp_path.glob("etcd-*.log.gz" if compress else "etcd-*.log"))
    assert [read(backup.read_bytes()) for backup in backups] == [b"line 4\nline 5\n", b"line 6\nline 7\n"]
    assert path.read_text() == "line 8\n"
    assert len(list(tmp_path.iterdir())) == 3


def test_rotation_deletes_old_backups_and_no_other_files(tmp_path):
    old, other = tmp_path / "etcd-2001-01-01T00-00-00.000.log", tmp_path / "etcd-events.log"
    for path in (old, other):
        path.touch()
        os.utime(path, (0, 0))
    write_lines(tmp_path / "etcd.log", LogRotation(max_bytes=7, max_age_days=1), 2)
    assert not old.exists() and other.exists()
    assert len(list(tmp_path.glob("etcd-2*.log"))) == 1


def test_log_rotation_config_json_is_parsed_and_validated():
    text = '{"maxsize": 5, "maxage": 2, "maxbackups": 3, "localtime": false, "compress": true}'
    assert parse("--log-rotation-config-json", text).log_rotation_config_json == LogRotation(5 << 20, 3, 2, False, True)
    assert parse().log_rotation_config_json == LogRotation(100 << 20)
    for wrong in ("[]", "{", '{"maxsize": -1}', '{"compress": "yes"}'):
        with pytest.raises(ConfigError, match="--log-rotation-config-json"):
            parse("--log-rotation-config-json", wrong)
