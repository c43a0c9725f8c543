"""Bugs injected to test the checkers. A run must detect each of them.

`PLANTS` are in the clients or in the machine, so the members run unmodified. Some bugs are harmless in a healthy
cluster and appear only under faults.

`RELEASED_BUGS` restores a bug that a release had, by reverting its fix in the members.
The load, the faults and the checks are those of any run. Drawn configurations that rarely show the bug are skipped.
"""

from __future__ import annotations

import shutil
import signal
import time
from pathlib import Path
from typing import Any

from google.protobuf.message import Message
from raftkv_node.pb import rpc_pb2

from tests.faults.chaos.load import CALL_SECONDS, Put, Range, Session, Watcher
from tests.faults.chaos.members import ChaosCluster, ChaosMember
from tests.support.histories.records import Operation, Outcome, Watch

FORGOTTEN_SECONDS = 2.0
"""How long the cluster keeps running after the point to which its disks are rolled back."""
DROP_EVERY = 25


class AssumesAcknowledgement(Session):
    """A client that counts a put as acknowledged although it received no response."""

    _newest = 1

    def call(self, request: Message, seconds: float = CALL_SECONDS) -> Operation:
        operation = super().call(request, seconds)
        if operation.response is not None:
            self._newest = max(self._newest, int(operation.response.header.revision))  # type: ignore[attr-defined]
        elif isinstance(request, Put) and operation.outcome is Outcome.UNKNOWN:
            operation.outcome, operation.returned = Outcome.OK, time.monotonic()
            operation.response = rpc_pb2.PutResponse()
            operation.response.header.revision = self._newest + 1
        return operation


class ReadsWithoutQuorum(Session):
    """A client whose linearizable reads are served from a member's local state, without a quorum check."""

    def call(self, request: Message, seconds: float = CALL_SECONDS) -> Operation:
        if not isinstance(request, Range) or request.serializable or request.revision:
            return super().call(request, seconds)
        loose = Range()
        loose.CopyFrom(request)
        loose.serializable = True
        operation = super().call(loose, seconds)
        operation.request, operation.session = request, ""
        return operation


class LosesEvents(Watcher):
    """A watcher that occasionally drops a response."""

    _seen = 0

    def _take(self, watch: Watch, response: rpc_pb2.WatchResponse) -> None:
        if response.events:
            self._seen += 1
            if self._seen % DROP_EVERY == 0:
                return
        super()._take(watch, response)


class DropsPendingEvents(Watcher):
    """A watcher that drops the first pending events when it resumes after a pause."""

    _stopped = False

    def pause(self) -> None:
        super().pause()
        self._stopped = True

    def _take(self, watch: Watch, response: rpc_pb2.WatchResponse) -> None:
        if self._stopped and response.events:
            self._stopped = False
            return
        super()._take(watch, response)


def roll_back_disks(cluster: ChaosCluster) -> None:
    """Rolls back all disks and log buffers to an earlier state at once, as if later writes were never persisted.

    The other members detect a rollback of a minority (M5, M15). Only clients can detect a rollback of all members.
    """
    members = list(cluster.members)
    for member in members:
        member.signal(signal.SIGSTOP)
    places = [place for member in members for place in _storage_paths(member)]
    for place in places:
        shutil.copytree(place, _copy(place), dirs_exist_ok=True)
    for member in members:
        member.signal(signal.SIGCONT)
    time.sleep(FORGOTTEN_SECONDS)
    for member in members:
        member.busy.acquire()
        member.signal(signal.SIGKILL)
    for member in members:
        member.kill()
    for place in places:
        _write_back(place)
    for member in members:
        member.start()
        member.busy.release()


def _storage_paths(member: ChaosMember) -> list[Path]:
    return [member.data_dir, *([member.ring] if member.ring is not None else [])]


def _copy(place: Path) -> Path:
    return place.with_name(place.name + ".copy")


def _write_back(place: Path) -> None:
    """Restores the old contents in place. The files keep their inodes, as on a disk that loses writes."""
    copy = _copy(place)
    for one in sorted(place.rglob("*"), reverse=True):
        if one.is_file() and not (copy / one.relative_to(place)).exists():
            one.unlink()
    for one in copy.rglob("*"):
        if one.is_file():
            target = place / one.relative_to(copy)
            target.parent.mkdir(parents=True, exist_ok=True)
            with target.open("r+b" if target.exists() else "wb") as file:
                file.write(one.read_bytes())
                file.truncate()
    shutil.rmtree(copy)


PLANTS: dict[str, dict[str, Any]] = {
    "takes-silence-for-yes": {"session": AssumesAcknowledgement},
    "reads-without-asking": {"session": ReadsWithoutQuorum},
    "loses-events": {"watcher": LosesEvents},
    "skips-what-piled-up": {"watcher": DropsPendingEvents},
    "disks-fall-back": {"sabotage": roll_back_disks},
}
"""Arguments for `Settings`, by bug name."""

RELEASED_BUGS: dict[str, dict[str, Any]] = {
    "rejects-calls-while-starting": {
        "reverted_fix": "calls wait for the start",
        "wanted": lambda epoch: all("--initial-corrupt-check=true" in one.flags for one in epoch.members),
        "expected": "ERRORS_ARE_EXPLAINED.*initial corruption check",
    },
}
"""Arguments for `Settings`, by bug name."""
