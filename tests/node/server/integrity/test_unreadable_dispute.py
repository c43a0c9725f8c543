"""An unreadable record may hide a dispute, so its member trusts no data until it has a record again."""

from __future__ import annotations

from pathlib import Path

import pytest
from raftkv_node.server.datadir import identity
from raftkv_node.server.datadir.dispute import FILE_NAME, Entry, StoredDispute

from tests.support.server.processes import cluster, wait_until


@pytest.mark.parametrize("damage", [Path.touch, Path.mkdir])
def test_d22_an_unreadable_record_blocks_snapshots_and_marks_backups(tmp_path: Path, damage) -> None:
    damage(tmp_path / FILE_NAME)
    dispute = StoredDispute(tmp_path, 1)
    dispute.merge({})  # The record of a new member, or of a peer with the same damage.
    assert (dispute.may_send_to(2), dispute.may_receive_from(2), dispute.doubts_own_data()) == (False, False, True)
    assert dispute.stored == dispute.entries, "an empty record must not replace the file"
    dispute.merge({1: Entry(1, 7), 2: Entry(1, 7), 3: Entry(1, 8)})
    assert (dispute.may_send_to(2), dispute.may_send_to(3)) == (True, False)


def test_d22_a_member_fetches_the_record_of_an_ended_dispute_from_a_peer(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, "disk") as running:
        running.kill_all()
        damaged, intact = running.members
        ids = [identity.load_or_format(member.data_dir, 0, member.name).member_id for member in running.members]
        record = StoredDispute(intact.data_dir, ids[1])
        record.merge(dict.fromkeys(ids, Entry(2, 7)))
        record.write()
        (damaged.data_dir / FILE_NAME).write_bytes(b"damaged")
        running.start()
        wait_until("record", lambda: StoredDispute(damaged.data_dir, ids[0]).entries == record.entries)
        assert "cannot read the record of a dispute" in damaged.log_text()
