"""Derives the groups of a dispute from one comparison of digests (D22). Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from raftkv_node.pb.peer_pb2 import DigestResponse
from raftkv_node.server.datadir.dispute import COMPARISON_STEP, Dispute, Entry, fingerprint


def regroup(dispute: Dispute, digests: Mapping[int, DigestResponse]) -> dict[int, Entry]:
    """Returns the entries that the comparison changes. A group keeps its number unless it splits or merges."""
    classes, version = _classes(digests, dispute.is_open), dispute.next_version
    if len(classes) < 2 and not dispute.is_open:
        return {}
    kept = {member: entry.group for member, entry in dispute.entries.items() if entry.group and not entry.rejected}
    earlier = {key: {kept[member] for member in members if member in kept} for key, members in classes.items()}
    counts = Counter(group for groups in earlier.values() for group in groups)
    # An absent member of a group that has split may belong to either part.
    changed = {member: Entry() for member, group in kept.items() if counts[group] > 1}
    for key, members in classes.items():
        rejected = [dispute.entry(member) for member in members if dispute.entry(member).rejected]
        if [counts[group] for group in earlier[key]] == [1]:
            entry = Entry(group=min(earlier[key]))
        elif rejected and not earlier[key]:
            others = (member for other in classes if other != key and not earlier[other] for member in classes[other])
            taken = {*counts, *(dispute.entry(member).group for member in others)}
            unsplit = (one.group for one in rejected if one.group not in taken)  # A later choice may keep this group.
            entry = Entry(group=next(unsplit, fingerprint((version, key, members))), rejected=True)
        elif len(classes) > 1 or earlier[key]:  # Absent members of groups that have merged may still differ.
            entry = Entry(group=fingerprint((version, key, members)))
        else:
            continue
        changed |= dict.fromkeys(members, entry)
    return {
        member: entry._replace(version=dispute.entry(member).version + COMPARISON_STEP)
        for member, entry in changed.items()
        if entry[1:] != dispute.entry(member)[1:]
    }


def _classes(digests: Mapping[int, DigestResponse], is_open: bool) -> dict[tuple[int, ...], list[int]]:
    """Returns the members by digest. An incomplete digest can open a dispute, but never proves a match."""
    opens = not is_open and len({(digest.items, digest.history) for digest in digests.values()}) > 1
    classes: dict[tuple[int, ...], list[int]] = {}
    for member, digest in sorted(digests.items()):
        if digest.HasField("compacted"):
            classes.setdefault((digest.items, digest.history, digest.compacted), []).append(member)
        elif opens:
            classes[member, digest.history] = [member]
    return classes
