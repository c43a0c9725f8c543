"""Identity: derived as etcd derives it, or issued once."""

from __future__ import annotations

import gc
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from raftkv_node.server.datadir.identity import (
    FILE_NAME,
    Identity,
    IdentityError,
    Peer,
    cluster_id,
    load_or_format,
    member_id,
    save,
)

DISK = bytes(range(16))
ISSUED = Identity(
    disk_uuid=DISK,
    number=2,
    name="demo-2",
    cluster_id=0xC1,
    member_id=0xA2,
    peer_url="http://demo-2:2380",
    client_urls=("http://demo-2:2379",),
    zone="a",
    operated=True,
    founding=b"\x01\x02",
    peers=(Peer(0xA1, "http://demo-1:2380", bytes(16)),),
    bindings={0xA1: bytes(16)},
)


def test_member_and_cluster_ids_match_etcd() -> None:
    """The expected IDs are those of an etcd that was started without flags."""
    member = member_id(["http://localhost:2380"], "etcd-cluster")
    assert f"{member:x}" == "8e9e05c52164694d"
    assert f"{cluster_id([member]):x}" == "cdf818194e3a8c32"


def test_the_id_of_an_added_member_depends_on_the_time() -> None:
    assert member_id(["http://a:1"], "t", 1) != member_id(["http://a:1"], "t", 2) != member_id(["http://a:1"], "t")


def test_the_identity_survives_a_save_and_load_round_trip(tmp_path: Path) -> None:
    save(tmp_path, ISSUED)
    assert load_or_format(tmp_path, 9, "other") == ISSUED


def test_encoding_an_identity_creates_no_reference_cycle() -> None:
    def cyclic_objects() -> int:
        gc.collect(0)
        ISSUED.encode()
        return gc.collect(0)

    assert min(cyclic_objects() for _ in range(3)) == 0  # Other threads can add garbage to one sample.


def test_an_empty_data_directory_gets_a_disk_uuid_that_later_starts_reuse(tmp_path: Path) -> None:
    first = load_or_format(tmp_path, 1, "one")
    assert not first.issued
    assert len(first.disk_uuid) == 16
    assert load_or_format(tmp_path, 1, "one") == first


def test_a_non_empty_directory_without_an_identity_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "manifest").write_bytes(b"x")
    with pytest.raises(IdentityError, match="contains manifest but no identity"):
        load_or_format(tmp_path, 1, "one")
    assert not (tmp_path / FILE_NAME).exists()


@given(st.integers(0, 10_000), st.integers(1, 255))
def test_any_corrupted_byte_in_the_identity_file_is_detected(position: int, flip: int) -> None:
    data = bytearray(ISSUED.encode())
    data[position % len(data)] ^= flip
    with pytest.raises(IdentityError):
        Identity.decode(bytes(data))


@given(st.binary())
def test_arbitrary_bytes_are_rejected_as_an_identity_file(data: bytes) -> None:
    with pytest.raises(IdentityError):
        Identity.decode(data)


def test_assigning_a_member_identity_is_idempotent_and_a_conflicting_identity_is_rejected() -> None:
    """M1."""
    empty = Identity(disk_uuid=DISK, number=2, name="demo-2")
    issued = empty.issue(ISSUED)
    assert issued.member_id == ISSUED.member_id
    assert issued.issue(ISSUED) == issued
    assert issued.issue(replace(ISSUED, peers=())) == issued
    for other in (
        replace(ISSUED, member_id=0xA3),
        replace(ISSUED, cluster_id=0xC2),
        replace(ISSUED, founding=b""),
        replace(ISSUED, peer_url="http://elsewhere:2380"),
    ):
        with pytest.raises(IdentityError, match="is already member a2") as caught:
            issued.issue(other)
        assert ("different identity details" in str(caught.value)) == (other.member_id == issued.member_id)


def test_a_member_rejects_an_identity_issued_for_another_disk_uuid_or_member_ordinal() -> None:
    """M1: Bootstrap and Join name the target's disk and number."""
    empty = Identity(disk_uuid=DISK, number=2)
    with pytest.raises(IdentityError, match="disk UUID is"):
        empty.issue(replace(ISSUED, disk_uuid=bytes(16)))
    with pytest.raises(IdentityError, match="number 2, not 3"):
        empty.issue(replace(ISSUED, number=3))


def test_a_retired_member_cannot_be_issued_its_identity_again() -> None:
    with pytest.raises(IdentityError, match="retired"):
        replace(ISSUED, retired=True).issue(ISSUED)


@pytest.mark.parametrize("field", ["cluster_id", "member_id"])
def test_an_identity_requires_both_ids(field: str) -> None:
    with pytest.raises(IdentityError, match="requires a cluster ID and a member ID"):
        Identity(DISK).issue(replace(ISSUED, **{field: 0}))


def test_a_disk_without_a_number_accepts_any_number() -> None:
    assert Identity(DISK).issue(ISSUED).number == 2


def test_a_directory_with_only_unrelated_entries_counts_as_empty(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    assert not load_or_format(tmp_path, 1, "one").issued
