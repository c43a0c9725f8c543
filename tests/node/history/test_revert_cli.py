"""`raftkv revert` checks its arguments, its source and a saved plan before it writes to a store."""

from __future__ import annotations

from contextlib import closing, nullcontext
from pathlib import Path

import pytest
from raftkv_node.history import arguments, revert_cli
from raftkv_node.history.states import State
from raftkv_node.pb.kv_pb2 import KeyValue

from tests.support.store.driver import CLUSTER, MEMBER, Driver
from tests.support.store.remote import StoreRemote

APPLY = "--plan=plan --apply"


@pytest.fixture
def revert(driver, monkeypatch, capsys):
    """Runs the command and returns its output. The key `/a` is `old` at revision 2, and `new` at revision 3."""
    monkeypatch.chdir(driver.path.parent)
    driver.put(b"/a", b"old")
    driver.put(b"/a", b"new")

    def run(line, code=0, name="/", target=driver):
        monkeypatch.setattr(arguments, "Remote", lambda access, **_: StoreRemote(target, access))
        result, output = revert_cli.main([name, *line.split(), "--endpoints=store:2379"]), "".join(capsys.readouterr())
        assert result == code, output
        return output

    return run


def value(driver):
    return driver.range(b"/a").kvs[0].value


def test_unsafe_arguments_create_no_plan_and_write_no_key(revert, driver):
    for name, line, code, problem in (
        ("/", "--to-revision=2 --apply", 64, "require --plan"),
        ("/", "--undo", 64, "require --plan"),
        ("/", f"--to-revision=2 --undo {APPLY}", 70, "No such file"),
        ("/", "--to-revision=2 --plan=s3://bucket/plan", 64, "must be a local file"),
        ("/", "--to-revision=2 --plan=typo/plan", 64, "typo does not exist"),
        ("/", APPLY, 64, "is missing"),
        ("/", f"--to-time=2026-01-01 {APPLY}", 64, "records no times"),
        ("/", f"--to-revision=2 --delete --create-only {APPLY}", 64, "must not be set together"),
        ("", f"--to-revision=2 {APPLY}", 64, "--allow-empty-prefix"),
        ("**", f"--to-revision=2 --glob {APPLY}", 64, "--allow-empty-prefix"),
        ("*", f"--to-revision=2 {APPLY}", 1, "--allow-empty-source"),
        ("/", f"/typo --to-revision=2 {APPLY}", 1, 'no key for "/typo"'),
        ("/", f"--to-revision=1 --delete {APPLY}", 1, "--allow-empty-source"),
    ):
        assert problem in revert(line, code, name)
        assert not Path("plan").exists() and value(driver) == b"new"


def test_a_revert_without_apply_writes_no_key(revert, driver):
    assert "update: 1" in revert("--to-revision=2 --allow-empty-prefix", name="")
    assert "delete: 1" in revert("--to-revision=1 --delete --allow-empty-source")
    assert "exists: 1" in revert("--to-revision=2 --create-only")
    assert "update" not in revert("--source=store:2379")
    assert value(driver) == b"new"


@pytest.mark.parametrize(
    ("cluster_id", "member_id", "revision", "mod_revision", "evidence"),
    [
        (CLUSTER + 1, MEMBER, 3, 2, "its cluster ID is"),
        (0, MEMBER + 1, 3, 2, "names no current member"),
        (0, MEMBER, 4, 2, "is only at revision 3"),
        (CLUSTER, MEMBER, 3, 3, "wrote other data at revision 3"),
    ],
)
def test_a_backup_of_another_cluster_requires_a_flag(
    revert, driver, monkeypatch, cluster_id, member_id, revision, mod_revision, evidence
):
    def backup_state(*_):
        items = [KeyValue(key=key, value=b"other", mod_revision=mod_revision) for key in (b"/a", b"/b")]
        return nullcontext(State("backup", revision, iter(items), cluster_id, frozenset({member_id})))

    monkeypatch.setattr(arguments, "backup_state", backup_state)
    assert evidence in revert(f"--from=backup {APPLY}", 1)
    assert not Path("plan").exists() and value(driver) == b"new"
    revert(f"--from=backup --allow-other-cluster {APPLY}")
    assert value(driver) == b"other"


@pytest.mark.parametrize(("cluster_id", "values"), [(CLUSTER + 1, [b"old", b"new"]), (CLUSTER, [b"new"])])
def test_a_saved_plan_is_not_applied_to_another_cluster_or_at_an_earlier_revision(revert, cluster_id, values):
    revert("--to-revision=2 --plan=plan")
    with closing(Driver(Path("other").absolute(), cluster_id=cluster_id)) as other:
        for data in values:
            other.put(b"/a", data)
        assert "correct --endpoints" in revert(APPLY, 1, target=other)
        assert value(other) == b"new"


def test_a_saved_plan_is_not_applied_with_other_arguments(revert, driver):
    revert("--to-revision=2 --plan=plan")
    for name, flag in (("/a", ""), ("/", "--to-revision=3"), ("/", "--create-only")):
        assert "other arguments" in revert(f"{flag} {APPLY}", 64, name)
    assert value(driver) == b"new"


def test_a_plan_is_applied_once_and_never_after_its_undo(revert, driver):
    driver.put(b"/ab")
    assert "ends inside the name" in revert("--to-revision=2 --delete --plan=plan", name="/a")
    first, second = (revert(APPLY, name="/a") for _ in range(2))
    assert "To undo" in first and "no writes left" not in first and "no writes left" in second
    assert value(driver) == b"old"
    first, second = (revert(f"--undo {APPLY}", name="/a") for _ in range(2))
    assert "To undo" not in first and "warning" not in first and "no writes left" in second
    assert "an undo of plan has begun" in revert(APPLY, 64, "/a")
    assert value(driver) == b"new"


def test_a_completed_plan_with_a_glob_reports_a_later_write_as_a_conflict(revert, driver):
    assert "no writes left" not in revert("--to-revision=3")
    revert(f"--to-revision=2 --glob {APPLY}", name="/*")
    revert(APPLY, name="/*")
    driver.put(b"/a", b"later")
    assert "conflict: 1" in revert(APPLY, 1, "/*")


def test_a_plan_file_that_is_created_concurrently_is_not_overwritten(revert, driver, monkeypatch):
    read_state = revert_cli.cluster_state

    def create_plan_first(cluster):
        Path("plan").write_text("another plan")
        return read_state(cluster)

    monkeypatch.setattr(revert_cli, "cluster_state", create_plan_first)
    assert "another command has created" in revert(f"--to-revision=2 {APPLY}", 64)
    assert Path("plan").read_text() == "another plan" and value(driver) == b"new"
