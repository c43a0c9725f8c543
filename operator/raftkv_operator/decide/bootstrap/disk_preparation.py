"""Rules for preparing a disk once, in an init container, before the member starts on it (``api.preparation``).

The desired preparation is a pure function of the observed state. It applies from when a member waits on its disk until
the member reports the result. A member that is briefly unreachable does not change it.

Afterwards, the StatefulSet's next pod has no init container. The running pod is not restarted, unless it holds a volume
that it no longer needs and that other pods may need. That volume is released before the cluster serves clients.
"""

from __future__ import annotations

from collections.abc import Iterator

from raftkv_operator.api.preparation import Preparation, changes_disk
from raftkv_operator.decide.actions.objects import RestartMember
from raftkv_operator.decide.bootstrap.from_backup import restore_preparation
from raftkv_operator.decide.bootstrap.restore_placement import passed_over, placement, unschedulable
from raftkv_operator.decide.cluster_view import ClusterView
from raftkv_operator.decide.decisions import RuleResult, Stall, Wait
from raftkv_operator.decide.member_view import MemberView
from raftkv_operator.decide.recovery.quorum_loss import recovery_preparation


def desired_preparation(view: ClusterView, member: MemberView) -> Preparation | None:
    """Returns the preparation to apply to a member's disk before the member starts, or None."""
    return (
        passed_over(view, member)
        or restore_preparation(view, member)
        or recovery_preparation(view, member)
        or placement(view, member)
    )


def prepare(view: ClusterView) -> Iterator[RuleResult]:
    """Restarts pods that do not have the desired preparation, and reports the progress or failure of a preparation.

    The kubelet retries a failed preparation itself.
    """
    for member in view.present:
        pod, workload, preparation = member.pod, member.set, desired_preparation(view, member)
        title = preparation.title if preparation is not None else ""
        if pod is None or pod.deleting or workload is None or not workload.replicas or workload.preparation != title:
            continue
        if pod.preparation == title and (conflict := unschedulable(view, member)):
            yield conflict
        elif passed_over(view, member):
            if pod.preparation != title:
                yield RestartMember(
                    member.number, member.name, pod.uid, "it cannot run on a host that can mount the backup's volume"
                )
        elif title and not changes_disk(title):
            if pod.preparation != title and not member.entry.bound:
                yield RestartMember(
                    member.number, member.name, pod.uid, "it must run on a host that can mount the backup's volume"
                )
        elif pod.preparing and pod.preparation != title:
            why = f"its disk must now be restored from {title}" if title else "its disk no longer needs to be restored"
            yield RestartMember(member.number, member.name, pod.uid, why)
        elif preparation is None:
            if pod.mounts_other_claim and not pod.preparing and view.cluster_identity.phase == "Latched":
                yield RestartMember(
                    member.number,
                    member.name,
                    pod.uid,
                    "the restore is complete, and its pod must release the backup's volume",
                )
        elif pod.preparation_error:
            text = f"{member.name} cannot be restored from {title}: {pod.preparation_error}. {preparation.remedy}"
            yield Stall("PreparationFailed", text)
        elif member.empty and not changes_disk(pod.preparation):
            yield RestartMember(member.number, member.name, pod.uid, f"its disk must be restored from {title}")
        else:
            yield Wait("Preparing", f"restoring the disk of {member.name} from {title}", member.name)
