"""An unreadable record may hide a dispute, so its member trusts no data until it has a record again."""

from __future__ import annotations

from pathlib import Path

import pytest
from raftkv_node.server.datadir import identity
from raftkv_node.server.datadir.dispute import FILE_NAME, Entry, StoredDispute

from tests.support.polling import wait_until
from tests.support.server.processes import cluster


@pytest.mark.parametrize("damage", [Path.touch, Path.mkdir])
def test_d22_a_member_neither_sends_nor_accepts_snapshots_if_its_record_of_data_mismatches_is_unreadable(
    tmp_path: Path, damage
) -> None:
    damage(tmp_path / FILE_NAME)
    dispute = StoredDispute(tmp_path, 1)
    dispute.mark_complete()  # The peers are new, or have the same damage.
    assert (dispute.may_send_to(2), dispute.may_receive_from(2), dispute.doubts_own_data()) == (False, False, True)
    assert "unreadable" in dispute.describe()
    assert dispute.is_stored, "an empty record must not replace the file"
    dispute.merge({1: Entry(1, 7), 2: Entry(1, 7), 3: Entry(1, 8)})
    assert not dispute.may_send_to(2), "another peer may know that the group has split"
    dispute.mark_complete()
    assert (dispute.may_send_to(2), dispute.may_send_to(3)) == (True, False)


@pytest.mark.slow
def test_d22_a_member_with_a_damaged_record_of_data_mismatches_distrusts_its_data_until_all_peers_respond(
    tmp_path: Path,
) -> None:
    with cluster(tmp_path, 3, "disk") as running:
        running.kill_all()
        damaged, intact, absent = running.members
        ids = [identity.load_or_format(member.data_dir, 0, member.name).member_id for member in running.members]
        record = StoredDispute(intact.data_dir, ids[1])
        record.merge(dict.fromkeys(ids, Entry(2, 7)))
        record.write()
        (damaged.data_dir / FILE_NAME).write_bytes(b"damaged")
        damaged.start()
        intact.start()
        wait_until("record", lambda: StoredDispute(damaged.data_dir, ids[0]).entries == record.entries)
        assert "cannot read the record of a dispute" in damaged.log_text()
        assert StoredDispute(damaged.data_dir, ids[0]).doubts_own_data(), "the absent member may know of a dispute"
        absent.start()
        wait_until("complete record", lambda: not StoredDispute(damaged.data_dir, ids[0]).doubts_own_data())


def test_d31_resolving_a_data_dispute_unblocks_snapshots_despite_an_unreadable_dispute_file(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).touch()
    dispute = StoredDispute(tmp_path, 1)
    dispute.merge({1: Entry(1, 7), 2: Entry(1, 8)})
    dispute.keep(1)
    assert dispute.may_send_to(2)
