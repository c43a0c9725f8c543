"""Disks that are prepared before a node starts on them: once, by an init container of its pod (``api.preparation``).

The wish is a pure function of what is seen. It is there while a node waits on its disk, and stays until that node shows
what was made of it: not seeing a node for a moment is no news. Then the StatefulSet's next pod has no init container,
and the one that runs is left alone, unless it keeps a volume from others that it needs no more: that is given back
before anybody is served.
"""

from __future__ import annotations

from collections.abc import Iterator

from raftkv_operator.api.preparation import Preparation, changes_disk
from raftkv_operator.decide.actions import Answer, RestartMember, Stall, Wait
from raftkv_operator.decide.founding import founding
from raftkv_operator.decide.member import MemberView
from raftkv_operator.decide.picture import Picture
from raftkv_operator.decide.recovery import refounding
from raftkv_operator.decide.restore_placement import passed_over, placement, unschedulable


def wished(picture: Picture, member: MemberView) -> Preparation | None:
    """What is to be done to a member's disk before its node starts."""
    return (
        passed_over(picture, member)
        or founding(picture, member)
        or refounding(picture, member)
        or placement(picture, member)
    )


def prepare(picture: Picture) -> Iterator[Answer]:
    """Lets pods begin that do as is wished, and says why a preparation fails: the kubelet tries it again by itself."""
    for member in picture.present:
        pod, workload, wish = member.pod, member.set, wished(picture, member)
        title = wish.title if wish is not None else ""
        if pod is None or pod.deleting or workload is None or not workload.replicas or workload.preparation != title:
            continue
        if pod.preparation == title and (conflict := unschedulable(picture, member)):
            yield conflict
        elif passed_over(picture, member):
            if pod.preparation != title:
                yield RestartMember(member.number, member.name, pod.uid, "it cannot run where the backup's volume is")
        elif title and not changes_disk(title):
            if pod.preparation != title and not member.entry.bound:
                yield RestartMember(member.number, member.name, pod.uid, "it must run where the backup's volume is")
        elif pod.preparing and pod.preparation != title:
            why = f"its disk is to be made of {title}" if title else "its disk is to be left as it is"
            yield RestartMember(member.number, member.name, pod.uid, why)
        elif wish is None:
            if pod.borrows and not pod.preparing and picture.latch.phase == "Latched":
                yield RestartMember(member.number, member.name, pod.uid, "it gives back the volume of the backup")
        elif pod.unprepared:
            text = f"{member.name} cannot be made of {title}: {pod.unprepared}; {wish.remedy}"
            yield Stall("PreparationFailed", text)
        elif member.empty and not changes_disk(pod.preparation):
            yield RestartMember(member.number, member.name, pod.uid, f"its disk is made of {title}")
        else:
            yield Wait("Preparing", f"making the disk of {member.name} of {title}", member.name)
