"""Keeps the source of a cutover fenced until it stops, and detects the writes that it accepted anyway.

The fence is an alarm, and maintenance jobs for etcd often run `etcdctl alarm disarm`. After the takeover, both clusters
assign the same revisions to different writes, so the source's writes cannot be replicated any more. They are reported,
and recorded in the new cluster for the operator and for a later command, which may find the source already stopped.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Final

from raftkv_node.follow.progress import Progress
from raftkv_node.follow.target import OPENED, TAKING_OVER, Target
from raftkv_node.pb import admin_pb2, admin_pb2_grpc, rpc_pb2, rpc_pb2_grpc
from raftkv_node.remote.client import ABSENT_KEY, Access, Remote, RemoteError
from raftkv_node.remote.fence import raise_fence

_CALL_SECONDS: Final = 2.0


class MissedWrites(RemoteError):
    """The cutover is complete, but the source has accepted writes that the new cluster lacks."""

    exit_code = 3

    def __init__(self, first: int, last: int) -> None:
        super().__init__(f"the cutover is complete and leases expire again, but {_describe(first, last)}")


class FenceMonitor:
    """Checks the fence and the revision of a source whose replica cluster took over at the revision `final`."""

    def __init__(self, source: Access, target: Target, final: int, progress: Progress) -> None:
        # There is no failover, so that the fence goes to the endpoint whose cluster ID was checked.
        self._remotes = {url: Remote(replace(source, endpoints=(url,))) for url in source.endpoints}
        self._target = target
        self._progress = progress
        self._final = self._newest = self._recorded = final
        self._failing: set[str] = set()
        self._observe(target.state.last_missed_revision)

    def check(self, url: str) -> None:
        """Checks one endpoint of the source, and raises the fence again if it is missing."""
        remote = self._remotes[url]
        try:
            if self._read_revision(remote) and not _is_fenced(remote) and self._is_taking_over():
                raise_fence(remote)
                self._progress.log(
                    "WARNING: the source's fence was removed and is now raised again. Stop any job that runs "
                    "`etcdctl alarm disarm`"
                )
                self._read_revision(remote)
                self._report_missing_leases(remote)
            self._failing.discard(url)
        except RemoteError as error:
            if url not in self._failing:
                self._failing.add(url)
                self._progress.log(f"cannot check that {url} still rejects writes: {error}")
        with suppress(RemoteError):  # The next check retries.
            self._record()

    def finish(self) -> None:
        """Resumes lease expiry. Then raises `MissedWrites` if the source has passed its final revision."""
        self._record()
        self._target.step(OPENED)
        if (newest := max(self._newest, self._target.state.last_missed_revision)) > self._final:
            raise MissedWrites(self._final + 1, newest)

    def _report_missing_leases(self, remote: Remote) -> None:
        """Logs the leases that only the source has. Granting a lease does not change the revision.

        They are not copied, because a client could then keep renewing a lock whose key is missing from this cluster.
        """
        if missing := _lease_ids(remote) - _lease_ids(self._target.remote):
            self._progress.log(
                f"WARNING: this cluster lacks {len(missing)} of the source's leases, such as {min(missing):x}. They "
                "were granted there or revoked here after the takeover. Their clients see them as expired, and must "
                "grant new leases"
            )

    def _record(self) -> None:
        if self._newest > self._recorded:
            # The step has no position, so a cluster below feature level 4 ignores it as stale.
            step = admin_pb2.FollowStep(
                source_cluster_id=self._target.source,
                first_missed_revision=self._final + 1,
                last_missed_revision=self._newest,
            )
            self._target.remote.call(admin_pb2_grpc.AdminStub, "Follow", step)
            self._recorded = self._newest

    def _read_revision(self, remote: Remote) -> bool:
        """Records the source's revision. Returns False if the endpoint now leads to another cluster."""
        request = rpc_pb2.RangeRequest(key=ABSENT_KEY, count_only=True, serializable=True)
        header = remote.call(rpc_pb2_grpc.KVStub, "Range", request, _CALL_SECONDS).header
        if header.cluster_id != self._target.source:
            return False
        self._observe(header.revision)
        return True

    def _is_taking_over(self) -> bool:
        """Returns False if another command has completed the cutover. The user may since have moved back to etcd."""
        with suppress(RemoteError):
            self._target.fetch_state(_CALL_SECONDS)
        return self._target.state.phase == TAKING_OVER

    def _observe(self, revision: int) -> None:
        if revision > self._newest:
            self._newest = revision
            self._progress.log(f"WARNING: {_describe(self._final + 1, revision)}")


def _describe(first: int, last: int) -> str:
    return (
        f"the source accepted writes after the takeover: its revisions {first} to {last} are missing from this "
        f"cluster. Keep the source's data, list them there with `etcdctl watch --prefix '' --rev={first}`, and repeat "
        "the writes that are still needed"
    )


def _lease_ids(remote: Remote) -> set[int]:
    response = remote.call(rpc_pb2_grpc.LeaseStub, "LeaseLeases", rpc_pb2.LeaseLeasesRequest())
    return {lease.ID for lease in response.leases}


def _is_fenced(remote: Remote) -> bool:
    request = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.GET)
    alarms = remote.call(rpc_pb2_grpc.MaintenanceStub, "Alarm", request, _CALL_SECONDS).alarms
    return any(alarm.alarm == rpc_pb2.CORRUPT for alarm in alarms)
