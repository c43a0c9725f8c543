"""A log is transferred to a new member ID only if it is closed, clean and owned by the old member."""

from contextlib import closing

import pytest
from raftkv_node.adr import Identity, Owned, Refused
from raftkv_node.adr.adopt import adopt_log

from tests.support.adr.harness import CLUSTER, DISK, MEMBER, NUMBER, Member, append_durably, contents, entries

NEW = Identity(CLUSTER + 1, MEMBER + 1, NUMBER, DISK, "default", "demo")


def test_open_log_is_not_transferred_to_a_new_member_id(member: Member) -> None:
    with closing(member.open()[0]), pytest.raises(Owned, match="stop it first"):
        adopt_log(member.options(), NEW)


@pytest.mark.parametrize("problem", ["not closed cleanly", "neither the old nor the new member", "no valid header"])
def test_crashed_foreign_or_damaged_log_is_not_transferred_to_a_new_member_id(member: Member, problem: str) -> None:
    log, _ = member.open()
    append_durably(log, entries(1, 1, 3))
    log.close(clean=problem != "not closed cleanly")
    if problem == "neither the old nor the new member":
        member.rewrite_manifest(member_id=f"{MEMBER + 2:016x}")
    if problem == "no valid header":
        with member.segments()[0].open("r+b") as file:
            file.write(b"damage")
    before = contents(member.folder)
    with pytest.raises(Refused, match=problem):
        adopt_log(member.options(), NEW)
    assert contents(member.folder) == before
