"""The arguments, output and exit codes of `raftkv salvage`."""

import json
from pathlib import Path

import pytest
from raftkv_node.adr.errors import EXIT_CORRUPT, EXIT_NEWER, EXIT_OWNED, EXIT_UNUSABLE
from raftkv_node.adr.files import Files, write_document
from raftkv_node.cli import main
from raftkv_node.config.errors import EXIT_USAGE
from raftkv_node.salvage import procedure

from tests.support.salvage.files import MemberFiles, put


def _state(data: Path, log_buffers: Path) -> dict[Path, tuple[int, bytes | bool]]:
    """Omits the time of `log_buffers` itself, which the probe of its medium changes if O_TMPFILE is unsupported."""
    paths = [data, *data.rglob("*"), *log_buffers.rglob("*")]
    return {path: (path.stat().st_ctime_ns, path.is_file() and path.read_bytes()) for path in paths}


def test_d33_salvage_that_loses_a_live_key_requires_the_accept_data_loss_flag(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    files = MemberFiles(tmp_path, ring=True)
    files.store(put(b"a\n\xff", b"current"), put(b"b", b"1"))
    files.kill()
    files.damage(b"current")
    before, names = _state(files.member.data, files.member.pmem), set(tmp_path.iterdir())
    command = ["salvage", str(files.member.data), str(files.output)]
    assert main(command) == EXIT_CORRUPT
    printed = capsys.readouterr()
    assert r"missing: key a\x0a\xff: " in printed.out and "--accept-data-loss" in printed.err
    assert set(tmp_path.iterdir()) == names
    assert main([*command, "--accept-data-loss", "--json"]) == 0
    report = json.loads(capsys.readouterr().out)
    assert [(one["kind"], one["key"], one["revision"]) for one in report["findings"]] == [("missing", r"a\x0a\xff", 2)]
    assert main(["snapshot", "verify", str(files.output)]) == 0
    assert _state(files.member.data, files.member.pmem) == before


def test_unusable_input_or_output_has_a_specific_exit_code(tmp_path: Path) -> None:
    files = MemberFiles(tmp_path)
    files.store(put(b"a", b"1"))
    data, output = str(files.member.data), str(files.output)
    assert main(["salvage", data, output]) == EXIT_OWNED
    files.kill()
    assert main(["salvage", data, f"{data}/backend/out.db"]) == EXIT_USAGE
    assert main(["salvage", f"{data}-typo", output]) == EXIT_USAGE
    assert main(["salvage", f"{data}/backend", output, "--accept-data-loss"]) == EXIT_UNUSABLE
    assert main(["salvage", data, output]) == 0
    assert main(["salvage", data, output]) == EXIT_USAGE
    level = {"format": 1, "level": 999, "release": "9.0.0", "oldest_release": "9.0.0"}
    write_document(Files(), files.member.data / "feature-level", level)
    assert main(["salvage", data, f"{output}2"]) == EXIT_NEWER


@pytest.mark.parametrize("value", [b"in the database", b"in the log"])
def test_salvage_writes_no_snapshot_if_a_file_changes_after_it_was_scanned(tmp_path, monkeypatch, capsys, value):
    files = MemberFiles(tmp_path)
    files.store(put(b"a", b"in the database"))
    files.append(put(b"b", b"in the log"))
    files.kill()
    choose_base, names = procedure._choose_base, set(tmp_path.iterdir())

    def scan_then_damage(*arguments):
        base = choose_base(*arguments)
        for path in files.member.data.rglob("*"):
            if path.is_file() and value in path.read_bytes():
                files.damage(value, path=path)
        return base

    monkeypatch.setattr(procedure, "_choose_base", scan_then_damage)
    assert main(["salvage", str(files.member.data), str(files.output), "--accept-data-loss"]) == EXIT_UNUSABLE
    assert "changed while it was read" in capsys.readouterr().err and set(tmp_path.iterdir()) == names


@pytest.mark.parametrize("name", ["out.db", "out.db.root-password"])
def test_salvage_overwrites_neither_a_snapshot_nor_its_password_file(tmp_path: Path, name: str) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / name).write_text("precious")
    assert main(["salvage", f"{tmp_path}/data", f"{tmp_path}/out.db"]) == EXIT_USAGE
    assert (tmp_path / name).read_text() == "precious"
