"""Seeded random sequences of what GitOps, Velero and bucket policies do to a cluster and its backups.

The cluster's loop and the backups' keeper both run, each in its in-memory world. After every simulated second:

- A backup that is reported as Completed refers to the state that it was first reported with. Its file exists, unless
  the file was lost since the last check.
- ``Archiving`` is True only if the archiver made progress recently.
- No revision is served twice with different contents, unless the user asked for a restore.

At the end every backup has completed or failed, and the cluster serves or reports why it does not.
"""

from __future__ import annotations

import random
from copy import deepcopy
from datetime import timedelta

import pytest
from raftkv_operator.backups import record
from raftkv_operator.backups.objects import LABEL_SCHEDULE
from raftkv_operator.observe.interfaces import BACKUPS, CLUSTERS, SCHEDULES

from tests.support.fixed_seeds import choose_seed
from tests.support.operator.backup_world import RESULT, BackupWorld
from tests.support.operator.world import NAME, World, sample

pytestmark = pytest.mark.slow

TO = {"s3": {"bucket": "prod", "secretName": "keys"}}
NAMES = ("monday", "tuesday")
STEPS = 14
MAX_ARCHIVE_LAG = timedelta(seconds=72)


class Namespace(BackupWorld):
    """The backups' world, coupled to a cluster's world. The contents of a revision are the id of its writer."""

    def __init__(self, seed):
        super().__init__()
        self.random, self.history = random.Random(seed), []
        self.manifest = sample(1, whenDeleted="Retain")
        self.cluster_world = World(deepcopy(self.manifest))
        self.loop = self.cluster_world.settle()
        self.now = self.cluster_world.now
        self.served = {}
        """Revision to the id of the cluster that wrote it."""
        self.first_revisions = dict.fromkeys(self.cluster_world.clusters, 1)
        self.restore_requested = False
        self.reported = {}
        """Backup name to the file and the contents that it was reported with."""
        self.from_git = set()
        """Backups whose manifest has no trace of an earlier object."""
        self.lost = {}
        """Lost file to the uids of the backups that cannot know yet."""
        self.archivers.rotate_key("initial")
        self.schedule(to=TO, schedule="@hourly", retention={"maxCount": 2}, archive={"drillEvery": "30m"})
        self.apply_backup(NAMES[0])
        self.advance(8)

    def serving(self):
        return next((one for one in self.cluster_world.clusters.values() if one.leader and one.settings.opened), None)

    def snapshot(self):
        raft = self.serving()
        return raft and {**RESULT, "revision": raft.revision, "hash": raft.cluster_id}

    def advance(self, seconds):
        world = self.cluster_world
        for _ in range(seconds):
            world.objects = {key: one for key, one in world.objects.items() if key[0] != BACKUPS.plural}
            world.objects |= {(BACKUPS.plural, name): deepcopy(one) for name, one in self.of(BACKUPS).items()}
            world.backups.places = set(self.files)
            world.backups.revisions = {place: one["revision"] for place, one in self.files.items()}
            world.step(self.loop)
            self.objects[CLUSTERS.plural, NAME] = deepcopy(world.cluster)
            self.now = world.now
            self.run(0)
            self.check_backups()
            self.check_revisions()

    # --- invariants ---

    def check_backups(self):
        for name, body in self.of(BACKUPS).items():
            status = body.get("status", {})
            if status.get("phase") != "Completed" or "deletionTimestamp" in body["metadata"]:
                continue
            place, state = status["place"], (status["revision"], status["hash"])
            if place in self.files:
                assert (self.files[place]["revision"], self.files[place]["hash"]) == state, f"{name} misreports"
            else:
                assert body["metadata"]["uid"] in self.lost.get(place, ()), f"{name} has no file"
            first = self.reported.setdefault(name, (place, state))
            # A manifest from Git is a new request if no file of its name is left.
            is_new = name in self.from_git and first[0] not in self.files
            assert first == (place, state) or is_new, f"{name} was taken again"
            self.reported[name] = (place, state)
            self.from_git.discard(name)
        conditions = self.of(SCHEDULES)["nightly"].get("status", {}).get("conditions", ())
        if any((one["type"], one["status"]) == ("Archiving", "True") for one in conditions):
            assert self.now - self.archivers.archived_at <= MAX_ARCHIVE_LAG, "Archiving is True without progress"

    def check_revisions(self):
        for cluster_id in self.cluster_world.clusters.keys() - self.first_revisions.keys():
            first = self.first_revisions[cluster_id] = self.cluster_world.clusters[cluster_id].revision
            source = list(self.cluster_world.backups.restored_from.values())[-1]
            requested, _ = self.reported[self.manifest["bootstrap"]["restore"]["backup"]]
            assert source == requested, "the cluster restored another file than its backup reported"
            if self.restore_requested:
                self.served = {revision: writer for revision, writer in self.served.items() if revision <= first}
            self.restore_requested = False
        if raft := self.serving():
            for revision in range(self.first_revisions[raft.cluster_id] + 1, raft.revision + 1):
                assert self.served.setdefault(revision, raft.cluster_id) == raft.cluster_id, "a revision was reused"

    def check_at_rest(self):
        self.archivers.error = ""
        for _ in range(3):
            self.pass_an_hour()
            self.advance(15)
        for name, body in self.of(BACKUPS).items():
            status = body["status"]
            assert status["phase"] in ("Completed", "Failed") or "no member" in status["message"], (name, status)
            if LABEL_SCHEDULE in body["metadata"].get("labels", {}) and status["phase"] == "Completed":
                assert status["place"] in self.files, f"the loss of {name} was not noticed"
        if self.serving():
            assert self.condition(SCHEDULES, "nightly", "Archiving")[0] == "True"
        else:
            awaited = self.manifest["bootstrap"]["restore"]["backup"]
            explained = self.cluster_world.condition("Stalled")["status"] == "True" or "not there" in str(
                self.cluster_world.status
            )
            assert explained or awaited not in self.of(BACKUPS), self.cluster_world.status["message"]

    # --- what happens to it ---

    def _any_backup(self):
        live = [name for name, one in self.of(BACKUPS).items() if "deletionTimestamp" not in one["metadata"]]
        return self.random.choice(live) if live else None

    def apply_backup(self, name=None):
        name = name or self.random.choice(NAMES)
        self.from_git.add(name)
        if name not in self.of(BACKUPS):
            self.backup(name, to=TO, deletionPolicy=self.random.choice(["Retain", "Retain", "Delete"]))
        elif "deletionTimestamp" not in self.of(BACKUPS)[name]["metadata"]:
            self.reapply(BACKUPS, name, annotations=False)

    def restore_backup_with_velero(self):
        if name := self._any_backup():
            self.reapply(BACKUPS, name)

    def delete_backup(self):
        if name := self._any_backup():
            self.remove(BACKUPS, name)

    def strip_backup_status(self):
        if name := self._any_backup():
            self.of(BACKUPS)[name].pop("status", None)

    def reapply_schedule(self):
        self.reapply(SCHEDULES, "nightly")

    def rotate_keys(self):
        self.archivers.rotate_key(f"key-{len(self.history)}")

    def toggle_storage_outage_for_the_archiver(self):
        self.archivers.error = "" if self.archivers.error else "storage: unreachable"

    def lose_file(self):
        if self.files:
            place = self.random.choice(sorted(self.files))
            del self.files[place]
            self.lost[place] = {one["metadata"]["uid"] for one in self.of(BACKUPS).values()}

    def pass_an_hour(self):
        self.cluster_world.now += timedelta(hours=1)

    def restart_operators(self):
        self.restart_operator()
        self.loop = self.cluster_world.operator()

    def strip_cluster_status(self):
        if self.serving():
            self.cluster_world.cluster.pop("status", None)
            self.cluster_world.touch(self.cluster_world.cluster)

    def reapply_cluster(self):
        self.cluster_world.delete_cluster()
        self.cluster_world.settle()
        del self.cluster_world.objects[CLUSTERS.plural, NAME]
        self.cluster_world.apply(deepcopy(self.manifest))
        self.loop = self.cluster_world.operator()

    def request_restore(self):
        if name := self._any_backup():
            self.manifest["bootstrap"] = {"identity": "New", "restore": {"backup": name}}
            self.restore_requested = True
            self.reapply_cluster()

    def answer_identity_conflict(self):
        message = self.cluster_world.status.get("message", "")
        if "'Supersede " in message:
            answer = self.random.choice(["Adopt", "Supersede"])
            cluster_id = message.partition("'Supersede ")[2][:16]
            self.manifest["bootstrap"]["identity"] = f"{answer} {cluster_id}"
            self.restore_requested = answer == "Supersede"
            self.cluster_world.apply(deepcopy(self.manifest))


EVENTS = {
    Namespace.apply_backup: 3,
    Namespace.restore_backup_with_velero: 3,
    Namespace.delete_backup: 1,
    Namespace.strip_backup_status: 2,
    Namespace.reapply_schedule: 1,
    Namespace.rotate_keys: 1,
    Namespace.toggle_storage_outage_for_the_archiver: 1,
    Namespace.lose_file: 1,
    Namespace.pass_an_hour: 3,
    Namespace.restart_operators: 1,
    Namespace.strip_cluster_status: 1,
    Namespace.reapply_cluster: 3,
    Namespace.request_restore: 2,
    Namespace.answer_identity_conflict: 3,
}


def _live(seed):
    namespace = Namespace(seed)
    try:
        for event in namespace.random.choices(list(EVENTS), list(EVENTS.values()), k=STEPS):
            seconds = namespace.random.choice([1, 3, 8, 25])
            namespace.history.append(f"{event.__name__} +{seconds}s")
            event(namespace)
            namespace.advance(seconds)
        namespace.check_at_rest()
    except Exception as error:
        error.add_note(f"seed {seed}: {', '.join(namespace.history)}")
        raise


@pytest.mark.parametrize("runs", [3, pytest.param(100, marks=pytest.mark.long)])
def test_every_reported_restore_point_is_a_past_state_of_the_cluster(runs):
    first = choose_seed()
    for seed in range(first, first + runs):
        _live(seed)


def test_the_property_test_detects_an_injected_bug_that_retakes_a_backup_when_its_manifest_is_reapplied(monkeypatch):
    namespace = Namespace(0)
    monkeypatch.setattr(record, "belongs_to", lambda _name, _file: False)
    monkeypatch.setattr(record, "pattern", lambda _name: "nothing")
    namespace.reapply(BACKUPS, NAMES[0])
    with pytest.raises(AssertionError, match="was taken again"):
        namespace.advance(10)
