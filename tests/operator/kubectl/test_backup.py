"""``kubectl raftkv backup``: destinations, progress output and exit codes."""

from __future__ import annotations

import json
from typing import Self

import pytest
from raftkv_operator.backups.spec import BackupSpec
from raftkv_operator.kubectl import backups, commands, main
from raftkv_operator.observe.interfaces import BACKUPS, CLUSTERS, SCHEDULES

from tests.support.operator.backup_world import BackupWorld


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("backups", "backups:"),
        ("backups:/prod/demo/", "backups:prod/demo"),
        ("s3://prod/demo?endpoint=https://s3.example.com:9000", "s3://prod/demo"),
    ],
)
def test_destination_arguments_are_parsed(text: str, shown: str) -> None:
    to = backups.place(text, None)
    assert BackupSpec.parse({"cluster": "demo", "to": to}).to.shown() == shown


@pytest.mark.parametrize(
    ("text", "secret", "told"),
    [
        ("/var/backups", None, "Use CLAIM:PATH without --secret"),
        ("backups:prod", "keys", "--secret"),
        ("s3://", None, "has no bucket name"),
        ("s3://prod?password=x", None, "unknown option password"),
    ],
)
def test_an_invalid_destination_is_rejected(text: str, secret: str | None, told: str) -> None:
    with pytest.raises(backups.DestinationError, match=told):
        backups.place(text, secret)


class _Access(BackupWorld):
    """The plugin's access to the in-memory namespace. The operator runs while the plugin waits."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> _Access:
    found = _Access()

    async def connect(*_: object) -> tuple[_Access, str]:
        return found, "default"

    async def sleep(_seconds: float) -> None:
        found.run(5)

    monkeypatch.setattr(commands, "connect", connect)
    monkeypatch.setattr(commands.asyncio, "sleep", sleep)
    return found


def test_the_destination_defaults_to_the_destination_of_the_clusters_backup_schedule(
    world: _Access, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.main(["backup", "demo"]) == 1
    assert "Specify one with --to" in capsys.readouterr().err
    world.schedule(to={"volume": {"claimName": "backups"}})
    del world.objects[SCHEDULES.plural, "nightly"]["spec"]["schedule"]
    assert main.main(["backup", "demo", "--wait"]) == 0
    said = capsys.readouterr().out.splitlines()
    assert said[0] == "Pending: the operator has not processed the backup yet"
    assert said[-1].startswith("backups:demo/demo-") and said[-1].endswith("at revision 51847, 12034 keys, verified")


def test_a_failed_backup_exits_with_code_1(world: _Access, capsys: pytest.CaptureFixture[str]) -> None:
    world.pod_outcome = lambda _pod: "the storage is full"
    assert main.main(["backup", "demo", "--to=backups", "--wait"]) == 1
    assert "the storage is full (attempt 6 of 6)" in capsys.readouterr().err
    assert main.main(["backup", "nobody", "--to=backups"]) == 1 and len(world.of(BACKUPS)) == 1


@pytest.mark.parametrize(("flags", "phase"), [([], None), (["--wait"], "Completed"), (["--wait"], "Failed")])
def test_json_output_is_one_object_with_the_backup_name_and_status(
    world: _Access, capsys: pytest.CaptureFixture[str], flags: list[str], phase: str | None
) -> None:
    if phase == "Failed":
        world.pod_outcome = lambda _pod: "the storage is full"
    assert main.main(["backup", "demo", "--to=backups", "-o", "json", *flags]) == (1 if phase == "Failed" else 0)
    told = json.loads(capsys.readouterr().out)
    assert [told["backup"]] == list(world.of(BACKUPS)) and told["status"].get("phase") == phase


def test_allow_incomplete_backs_up_a_cluster_without_a_quorum(world, capsys):
    for member in world.of(CLUSTERS)["demo"]["status"]["members"]:
        member["ready"] = False
    world.result = {**world.result, "quorum": False}
    assert main.main(["backup", "demo", "--to=backups", "--allow-incomplete", "--wait"]) == 0
    assert "possibly incomplete" in capsys.readouterr().out.splitlines()[-1]
