"""``kubectl raftkv backup`` never falls back to plaintext if one of the cluster's schedules encrypts."""

from __future__ import annotations

from typing import Self

import pytest
from raftkv_operator.kubectl import commands, main
from raftkv_operator.observe.interfaces import BACKUPS, SCHEDULES, KubeError

from tests.support.operator.backup_world import BackupWorld


class Client(BackupWorld):
    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    def add_schedule(self, name: str, cluster: str, keys: str) -> None:
        to = {"volume": {"claimName": name}, **({"encryption": {"secretName": keys}} if keys else {})}
        self.objects[SCHEDULES.plural, name] = {"metadata": {"name": name}, "spec": {"cluster": cluster, "to": to}}


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> Client:
    found = Client()

    async def connect(*_: object) -> tuple[Client, str]:
        return found, "default"

    monkeypatch.setattr(commands, "connect", connect)
    found.add_schedule("another", "another", "another-clusters-keys")
    return found


@pytest.mark.parametrize(
    ("schedules", "flags", "keys"),
    [
        (["keys"], ["--to=backups"], "keys"),
        (["", "keys"], ["--to=s3://backups/prod"], "keys"),
        (["", "keys"], [], "keys"),
        (["own", "keys"], [], "own"),
        ([""], ["--to=backups"], ""),
        (["keys"], ["--to=backups", "--encryption-secret=mine"], "mine"),
        (["keys"], ["--to=backups", "--no-encryption"], ""),
        (["keys"], ["--no-encryption"], ""),
    ],
)
def test_a_manual_backup_uses_the_encryption_keys_of_the_backup_schedule_unless_a_flag_overrides_them(
    client: Client, capsys: pytest.CaptureFixture[str], schedules: list[str], flags: list[str], keys: str
) -> None:
    for index, secret in enumerate(schedules):
        client.add_schedule(f"schedule-{index}", "demo", secret)
    assert main.main(["backup", "demo", *flags]) == 0
    (backup,) = client.of(BACKUPS).values()
    assert backup["spec"]["to"].get("encryption") == ({"secretName": keys} if keys else None)
    assert (f"Secret {keys}" in capsys.readouterr().err) == bool(keys)


def test_a_backup_requires_an_explicit_encryption_choice_if_listing_schedules_is_forbidden(
    client: Client, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def forbid(*_: object) -> None:
        raise KubeError(403, "Forbidden", "cannot list raftkvbackupschedules")

    monkeypatch.setattr(client, "select", forbid)
    assert main.main(["backup", "demo", "--to=backups"]) == 1
    assert "--no-encryption" in capsys.readouterr().err and not client.of(BACKUPS)
    assert main.main(["backup", "demo", "--to=backups", "--no-encryption"]) == 0


def test_an_empty_encryption_secret_flag_is_rejected(client: Client) -> None:
    assert main.main(["backup", "demo", "--to=backups", "--encryption-secret="]) == 1
    assert not client.of(BACKUPS)


@pytest.mark.parametrize(
    ("flags", "mode"),
    [([], "Recipients"), (["--to=backups", "--encryption-secret=keys"], "Recipients"), (["--encrypt-to=Key"], "Key")],
)
def test_a_manual_backup_defaults_to_the_schedules_recipients(client: Client, flags: list[str], mode: str) -> None:
    client.add_schedule("nightly", "demo", "keys")
    client.of(SCHEDULES)["nightly"]["spec"]["to"]["encryption"]["encryptTo"] = "Recipients"
    assert main.main(["backup", "demo", "--no-encryption", "--encrypt-to=Recipients"]) == 1
    assert main.main(["backup", "demo", *flags]) == 0
    (backup,) = client.of(BACKUPS).values()
    assert backup["spec"]["to"]["encryption"] == {"secretName": "keys", "encryptTo": mode}
