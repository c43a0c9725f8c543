"""A log is transferred to a new member ID only if it is closed, clean and owned by the old member."""

from contextlib import closing
from dataclasses import replace

import pytest
from raftkv_node.adr.adopt import adopt_log
from raftkv_node.adr.errors import Owned, Refused
from raftkv_node.adr.options import Identity
from raftkv_node.adr.segments import SEGMENT_HEADER_BYTES, decode_header, encode_header

from tests.support.adr.harness import CLUSTER, DISK, MEMBER, NUMBER, Member, append_durably, contents, entries

NEW = Identity(CLUSTER + 1, MEMBER + 1, NUMBER, DISK, "default", "demo")


def test_open_log_is_not_transferred_to_a_new_member_id(member: Member) -> None:
    with closing(member.open()[0]), pytest.raises(Owned, match="stop it first"):
        adopt_log(member.options(), NEW)


@pytest.mark.parametrize(
    "problem",
    [
        "not closed cleanly",
        "neither the old nor the new member",
        "belongs to neither",
        "no valid header",
        "another member",
    ],
)
def test_crashed_foreign_or_damaged_log_is_not_transferred_to_a_new_member_id(member: Member, problem: str) -> None:
    log, _ = member.open()
    append_durably(log, entries(1, 1, 3))
    log.close(clean=problem != "not closed cleanly")
    if problem == "neither the old nor the new member":
        member.rewrite_manifest(member_id=f"{MEMBER + 2:016x}")
    if problem == "no valid header":
        with member.segments()[0].open("r+b") as file:
            file.write(b"damage")
    if problem == "belongs to neither":
        (member.data / "manifest.json").unlink()
    if problem == "another member":
        with member.segments()[0].open("r+b") as file:
            _, *position = decode_header(file.read(SEGMENT_HEADER_BYTES), file.name)
            file.seek(0)
            file.write(encode_header(replace(NEW, member_id=MEMBER + 2).member, *position))
    before = contents(member.folder)
    with pytest.raises(Refused, match=problem):
        adopt_log(member.options(), NEW)
    assert contents(member.folder) == before


def test_a_repeated_transfer_keeps_the_log_that_the_new_member_has_used(member: Member) -> None:
    member.ring = False
    with closing(member.open()[0]) as log:
        append_durably(log, entries(1, 1, 3))
    for _ in range(2):
        adopt_log(member.options(), NEW)
        log, recovered = member.open(identity=NEW)
        log.close(clean=False)
        assert recovered.last_index == 3
