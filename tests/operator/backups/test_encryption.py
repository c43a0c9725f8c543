"""Backups and schedules with `to.encryption` and `to.compress`."""

import pytest
from raftkv_node.backup.keys import WrongKey
from raftkv_node.backup.parsers import save_parser
from raftkv_operator.api.last_backup import encrypted_like_schedules
from raftkv_operator.api.location import BackupLocation
from raftkv_operator.api.restore import Restore
from raftkv_operator.backups.objects import LABEL_TASK
from raftkv_operator.observe.containers import exit_message
from raftkv_operator.observe.interfaces import BACKUPS, DEPLOYMENTS

from tests.support.operator.backup_world import TO, BackupWorld

ENCRYPTED = {**TO, "encryption": {"secretName": "age-keys"}, "compress": True}


def has_keys(pod_spec):
    (container,) = pod_spec["containers"]
    parts = {
        "--encryption-key-file=/etc/raftkv/backup-keys/keys.txt" in container["args"],
        "/etc/raftkv/backup-keys" in [mount["mountPath"] for mount in container["volumeMounts"]],
        "age-keys" in [volume.get("secret", {}).get("secretName") for volume in pod_spec["volumes"]],
    }
    (found,) = parts
    return found


def test_a_backup_location_derived_from_another_inherits_the_encryption_settings():
    assert BackupLocation.parse(ENCRYPTED).beside("demo").to_spec() == ENCRYPTED


def test_save_verify_and_archiver_pods_get_the_encryption_keys_but_delete_pods_do_not():
    world = BackupWorld()
    world.schedule(to=ENCRYPTED, immediate=True, archive={})
    world.run(60)
    (name,) = world.of(BACKUPS)
    world.reapply(BACKUPS, name)
    world.backup(to=ENCRYPTED, deletionPolicy="Delete")
    world.run(60)
    world.remove(BACKUPS, "one")
    world.run(60)
    tasks = {(pod["metadata"]["labels"][LABEL_TASK], has_keys(pod["spec"])) for pod in world.executed}
    assert tasks == {("save", True), ("verify", True), ("delete", False)}
    archiver = world.of(DEPLOYMENTS)["nightly-archive"]["spec"]["template"]["spec"]
    assert has_keys(archiver)
    assert all("--compress" in spec["containers"][0]["args"] for spec in (archiver, world.executed[0]["spec"]))


def test_a_pod_that_exits_on_a_wrong_encryption_key_has_its_error_message_reported():
    terminated = {"exitCode": WrongKey.exit_code, "message": "a.db is encrypted"}
    assert exit_message({}, "open", terminated) == "a.db is encrypted"


def encrypted_to(mode):
    return {**TO, "encryption": {"secretName": "age-keys", "encryptTo": mode}}


def key_secret(pod):
    return next(volume["secret"] for volume in pod["spec"]["volumes"] if volume["name"] == "backup-keys")


@pytest.mark.parametrize(
    ("mode", "files"), [("Recipients", ["recipients.txt"]), ("KeyAndRecipients", ["keys.txt", "recipients.txt"])]
)
def test_a_backup_to_recipients_gets_only_the_keys_that_it_uses(mode, files):
    world = BackupWorld()
    world.backup(to=encrypted_to(mode))
    world.run(60)
    (pod,) = world.executed
    flags = save_parser().parse_args(pod["spec"]["containers"][0]["args"][2:])
    assert [path.rpartition("/")[2] for path in (flags.key_file, flags.recipients_file) if path] == files
    assert [item["key"] for item in key_secret(pod)["items"]] == files
    assert "verified before encryption" in world.condition(BACKUPS, "one", "Complete")[2]


@pytest.mark.slow
def test_a_reapplied_backup_that_cannot_be_decrypted_stays_restorable_and_keeps_its_file():
    world = BackupWorld()
    world.has_private_key = False
    world.schedule(to=encrypted_to("Recipients"), immediate=True, retention={"maxCount": 1})
    world.run(60)
    (name,), (file,) = world.of(BACKUPS), world.files
    world.reapply(BACKUPS, name)["spec"]["deletionPolicy"] = "Delete"
    world.run(3 * 86400)
    assert key_secret(world.executed[1])["optional"]
    assert world.condition(BACKUPS, name, "Complete")[:2] == ("True", "Unverified") and len(world.files) == 2
    location = Restore(backup=name).located(world.of(BACKUPS)[name]).location
    assert location.place() == file
    world.remove(BACKUPS, name)
    world.run(60)
    assert name not in world.of(BACKUPS) and file in world.files


@pytest.mark.parametrize(("source", "mode"), [(TO, "Recipients"), (ENCRYPTED, "KeyAndRecipients")])
def test_a_final_backup_is_encrypted_to_the_schedules_recipients_and_to_the_restores_key(source, mode):
    schedule = {"spec": {"cluster": "demo", "to": encrypted_to("Recipients")}}
    to = encrypted_like_schedules(BackupLocation.parse(source), "demo", [schedule])
    assert to.to_spec()["encryption"] == encrypted_to(mode)["encryption"]


@pytest.mark.parametrize(("key_arrives", "reason"), [(True, "Completed"), (False, "Unverified")])
def test_a_reapplied_backup_waits_for_a_private_key_that_its_spec_requires(key_arrives, reason):
    world = BackupWorld()
    world.backup(to=ENCRYPTED)
    world.run(60)
    world.has_private_key = False
    world.reapply(BACKUPS, "one")
    world.run(60)
    world.has_private_key = key_arrives
    world.run(86400)
    assert world.condition(BACKUPS, "one", "Complete")[:2] == ("True", reason)
