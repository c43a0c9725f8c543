"""Renders a cluster's status document as text: the status message first, then the members, then any problems."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

from raftkv_operator.api.types import Object
from raftkv_operator.kubectl.table import Cell, Colour, Column, Screen, plain, table
from raftkv_operator.observe.timestamps import parse_time

EVENTS_SHOWN: Final = 5
_QUORUM: Final[dict[str, Colour]] = {"Safe": "good", "Critical": "doubt", "Lost": "bad"}
_WISHED: Final = {
    "Available": "True",
    "Stalled": "False",
    "QuorumSafe": "True",
    "VotersSpread": "True",
    "LogBufferReady": "True",
    "CertificatesReady": "True",
    "MembersUpdated": "True",
    "UpgradeFinal": "True",
}
"""The status of each condition in a healthy cluster. ``Ready`` and ``Reconciling`` are omitted because they repeat the
status message. ``Degraded`` is omitted because it repeats the member table."""


def show(picture: Object, screen: Screen, now: datetime) -> str:
    """Returns the full status report of one cluster."""
    lines = [*_head(picture, screen, now), "", *_members(picture, screen)]
    for title, part in (
        ("Not as wished", [*_troubles(picture, now), *_conditions(picture, now)]),
        ("Events", _events(picture, now)),
        ("Not known", picture["unknown"]),
    ):
        if part:
            lines += ["", screen.paint(title, "title")]
            lines += [line for text in part for line in screen.wrap(text, indent=2)]
    return "\n".join([*lines, *_way_back(picture, screen)])


def headline(picture: Object, screen: Screen) -> str:
    """Returns the one-line summary of a cluster."""
    return next(_head(picture, screen, datetime.now(UTC)))


def overview(pictures: Sequence[Object], screen: Screen) -> str:
    """Returns a table with one row per cluster."""
    columns = [
        Column("NAMESPACE", 8, [Cell(one["namespace"]) for one in pictures]),
        Column("NAME", 9, [Cell(one["name"]) for one in pictures]),
        Column("READY", 7, [Cell(_ready(one)) for one in pictures]),
        Column("QUORUM", 6, [_quorum(one) for one in pictures]),
        Column("PHASE", 5, [_phase(one) for one in pictures]),
        Column("LEADER", 3, [Cell(one.get("leader", "")) for one in pictures]),
        Column("VERSION", 1, [Cell(one.get("version", "")) for one in pictures]),
        Column("MESSAGE", 0, [Cell(plain(_staleness(one) or one.get("message", ""))) for one in pictures], least=20),
    ]
    return "\n".join(table(columns, screen))


def age(since: str, now: datetime) -> str:
    """Returns the time elapsed since a timestamp in a single unit, such as ``5m``. Empty if the timestamp is
    invalid."""
    moment = parse_time(since)
    if moment is None:
        return ""
    seconds = max(0, int((now - moment).total_seconds()))
    for unit, length in (("d", 86_400), ("h", 3600), ("m", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length}{unit}"
    return f"{seconds}s"


def size(number: int) -> str:
    """Formats a number of bytes with a binary unit."""
    for unit, length in (("Gi", 1 << 30), ("Mi", 1 << 20), ("Ki", 1 << 10)):
        if number >= length:
            return f"{number / length:.3g}{unit}"
    return str(number)


def _ready(picture: Object) -> str:
    return f"{picture.get('readyReplicas', 0)}/{picture.get('wishedReplicas', '?')}"


def _quorum(picture: Object) -> Cell:
    word = picture.get("quorum", "")
    return Cell(word, _QUORUM.get(word, ""))


def _phase(picture: Object) -> Cell:
    return Cell("Stale", "bad") if picture.get("stale") else Cell(picture.get("phase", ""))


def _staleness(picture: Object) -> str:
    return f"The status is stale: {'; '.join(picture['stale'])}" if picture.get("stale") else ""


def _message(picture: Object) -> str:
    """Returns the status message without the recovery advice.

    The advice has its own section so that its command is not wrapped.
    """
    message: str = picture.get("message") or "The operator has said nothing of it yet: does it run?"
    if picture.get("recovery"):
        message = message.partition(f". {picture['recovery']['message']}")[0]
    return f"Last reported ({picture['phase']}): {message}" if picture.get("stale") else message


def _head(picture: Object, screen: Screen, now: datetime) -> Iterator[str]:
    name = screen.paint(picture["name"], "title")
    quorum = _quorum(picture)
    said = f", quorum {screen.paint(quorum.text, quorum.colour)}" if quorum.text else ""
    yield f"{name} in {picture['namespace']}: {_phase(picture).text or 'no status'}, {_ready(picture)} ready{said}"
    if picture.get("stale"):
        yield from (screen.paint(line, "bad") for line in screen.wrap(_staleness(picture)))
    yield from screen.wrap(_message(picture))
    yield from (line for text in (*_operation(picture, now), *_remarks(picture)) for line in screen.wrap(text))


def _operation(picture: Object, now: datetime) -> Iterator[str]:
    """Yields a line about the current operation, if any. Its description is omitted if the status message has it."""
    operation = picture.get("currentOperation")
    if operation:
        about = f" {operation['member']}" if operation.get("member") else ""
        words = operation.get("description", "")
        more = "" if words.lower() in picture.get("message", "").lower() else f": {words}"
        yield f"Under way for {age(operation.get('startedAt', ''), now) or '?'}: {operation['type']}{about}{more}"


def _remarks(picture: Object) -> Iterator[str]:
    if picture["deleted"]:
        yield "It is being deleted"
    if picture["paused"]:
        yield "The operator looks on and does nothing: spec.paused is true"
    if not picture["noted"] and picture.get("message"):
        yield "The operator has not taken note of the last edit yet"
    if picture.get("durability"):
        yield f"An acknowledged write survives: {picture['durability']}"
    if picture.get("version"):
        oldest = picture.get("oldestVersion")
        older = oldest and oldest != picture["version"]
        yield f"Version {picture['version']}" + (f"; the oldest that can be started is {oldest}" if older else "")


def _members(picture: Object, screen: Screen) -> list[str]:
    members = picture["members"]
    if not members:
        return ["No members"]
    leader = picture.get("leader")
    columns = [
        Column("MEMBER", 9, [Cell(one["name"]) for one in members]),
        Column("ROLE", 7, [Cell(one.get("role", ""), "title" if one["name"] == leader else "") for one in members]),
        Column("READY", 8, [_ready_cell(one, picture) for one in members]),
        Column("HOST", 6, [Cell(one.get("host", "")) for one in members], least=16),
        Column("LAG", 5, [Cell(_lag(one, leader)) for one in members]),
        Column("LOG BUFFER", 4, [_log_buffer(one) for one in members]),
        Column("SURVIVES", 3, _differing(members, "durability")),
        Column("VERSION", 2, _differing(members, "version")),
        Column("DISK", 1, [Cell(one.get("disk", {}).get("size", "")) for one in members]),
        Column("RESTARTS", 0, [Cell(str(one["pod"]["restarts"]) if "pod" in one else "") for one in members]),
    ]
    return table(columns, screen)


def _ready_cell(member: Mapping[str, Any], picture: Object) -> Cell:
    if member["ready"]:
        return Cell("yes", "good")
    return Cell("asleep") if picture["wishedReplicas"] == 0 and "pod" not in member else Cell("no", "bad")


def _differing(members: Sequence[Mapping[str, Any]], name: str) -> list[Cell]:
    """Returns each member's cell for the field `name`. The cells are empty if all members have the same value.

    A common value is already shown above the table.
    """
    values = [member.get(name, "") for member in members]
    return [Cell(value if len({*values} - {""}) > 1 else "") for value in values]


def _lag(member: Mapping[str, Any], leader: str | None) -> str:
    if "lagEntries" not in member:
        return ""
    return "" if member["name"] == leader else str(member["lagEntries"])


def _log_buffer(member: Mapping[str, Any]) -> Cell:
    """Returns the cell with a member's log buffer usage or, if the size is unknown, its storage medium."""
    log, medium = member.get("log", {}), member.get("medium", "")
    whole = log.get("logBufferBytes", 0)
    if not whole:
        return Cell("none" if medium == "disk" else medium)
    share = 100 * log.get("logBufferUsedBytes", 0) // whole
    return Cell(f"{share}% of {size(whole)}", "bad" if share >= 90 else "doubt" if share >= 50 else "")


def _troubles(picture: Object, now: datetime) -> Iterator[str]:
    """Yields the alarms and the problems of individual members. Reasons in the status message are not repeated."""
    for one in picture["alarms"]:
        yield f"{one['member'] or 'the cluster'}: alarm {one['alarm']}"
    for member in picture["members"]:
        name, why = member["name"], member.get("message") or member.get("reason") or ""
        since = age(member.get("notReadySince", ""), now)
        if not member["ready"] and since:
            words = "" if why and why in picture.get("message", "") else why
            yield f"{name}: not ready for {since}" + (f": {words}" if words else "")
        if member.get("missingSince"):
            yield f"{name}: there has been a ground to replace it for {age(member['missingSince'], now)}"
        disk, pod = member.get("disk", {}), member.get("pod", {})
        if disk.get("deleted"):
            yield f"{name}: the claim of its disk, {disk['name']}, is being deleted"
        elif disk and disk["phase"] != "Bound":
            yield f"{name}: the claim of its disk, {disk['name']}, is {disk['phase']}"
        if pod.get("deleted"):
            yield f"{name}: its pod is ending"


def _conditions(picture: Object, now: datetime) -> Iterator[str]:
    """Yields a line for each unhealthy condition. Its message is omitted if the status message already contains it."""
    said = picture.get("message", "")
    hibernated = picture.get("wishedReplicas") == 0
    for one in picture.get("conditions", ()):
        wished = _WISHED.get(one["type"])
        if wished is None or one["status"] == wished or (hibernated and one["status"] == "Unknown"):
            continue
        message = one.get("message", "")
        more = "" if not message or message.lower() in said.lower() else f": {message}"
        since = age(one.get("lastTransitionTime", ""), now)
        yield f"{one['type']} is {one['status']} for {since} ({one.get('reason', '')}){more}"


def _way_back(picture: Object, screen: Screen) -> Iterator[str]:
    """Yields the recovery advice while the quorum is lost. The command is not wrapped, so that it can be copied."""
    found = picture.get("recovery")
    if found:
        yield from ("", screen.paint("The way back", "title"), *screen.wrap(found["message"], indent=2))
        if found.get("command"):
            yield f"  {found['command']}"


def _events(picture: Object, now: datetime) -> list[str]:
    shown = picture["events"][-EVENTS_SHOWN:]
    return [f"{age(one['time'], now) or '?'} ago, {one['reason']}: {one['message']}" for one in shown]
