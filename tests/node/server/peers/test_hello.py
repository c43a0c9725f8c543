"""The handshake between peers."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from raftkv_node import __version__
from raftkv_node.releases import OLDEST_PEER, ReleaseInfo, series
from raftkv_node.server.peers.hello import (
    BOOTSTRAPPED,
    OLDER_DISK,
    REMOVED,
    RUNS_TWICE,
    Hello,
    HelloError,
    HelloKind,
    HelloValidator,
    with_fragment,
)

from tools.releases import PREVIOUS, RELEASES

HELLO = Hello(HelloKind.MEMBER, 0xC1, 2, 1, b"d" * 16, 7, 99, f"http://b:2380#release={__version__}&level=4")
VALIDATOR = HelloValidator(0xC1, 1, frozenset({5}), {2: b"d" * 16}, {2: (7, 99)})


@pytest.mark.slow
@given(
    st.builds(
        Hello,
        st.sampled_from(HelloKind),
        *(st.integers(0, 2**64 - 1),) * 3,
        st.binary(min_size=16, max_size=16),
        *(st.integers(0, 2**64 - 1),) * 2,
        st.text(max_size=100),
        *(st.integers(0, 2**64 - 1),) * 2,
    )
)
def test_a_handshake_survives_an_encode_and_decode_round_trip(hello: Hello) -> None:
    assert Hello.decode(hello.encode()) == hello


@given(st.one_of(st.binary(), st.binary(max_size=120).map(lambda tail: HELLO.encode()[:20] + tail)))
def test_the_handshake_decoder_rejects_arbitrary_bytes_or_decodes_them_losslessly(data: bytes) -> None:
    try:
        hello = Hello.decode(data)
    except HelloError:
        return
    assert hello.encode() == data


def test_an_unsupported_handshake_version_is_rejected() -> None:
    data = bytearray(HELLO.encode())
    data[4] += 1
    with pytest.raises(HelloError, match="unsupported peer handshake version 3"):
        Hello.decode(bytes(data))


def test_m4_a_member_with_the_expected_disk_uuid_is_accepted() -> None:
    assert VALIDATOR.refusal(HELLO) is None


def test_m4_an_unknown_member_of_the_same_cluster_is_accepted() -> None:
    """M4: a lagging member must not block a live quorum."""
    assert VALIDATOR.refusal(replace(HELLO, from_id=9, disk_uuid=b"x" * 16)) is None


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"cluster_id": 0xC2}, "cluster ID mismatch: c2 is not c1"),
        ({"to_id": 3}, "this is member 1, not 3"),
        ({"from_id": 1}, "this member's own"),
        ({"from_id": 5}, "has been permanently removed from the cluster"),
        ({"disk_uuid": b"e" * 16}, "has already been bootstrapped, and is bound to another disk"),
        ({"generation": 6}, "older disk"),
        ({"nonce": 98}, "runs twice"),
    ],
)
def test_m4_m5_a_peer_with_a_wrong_id_disk_or_log_generation_is_rejected(change: dict[str, int], reason: str) -> None:
    """M4, M5."""
    refusal = VALIDATOR.refusal(replace(HELLO, **change))  # type: ignore[arg-type]
    assert refusal is not None
    assert reason in refusal


def test_m5_a_restarted_peer_with_a_newer_log_generation_is_accepted() -> None:
    """M5."""
    assert VALIDATOR.refusal(replace(HELLO, generation=8, nonce=1)) is None


@pytest.mark.parametrize(
    ("term", "last_index", "heard"),
    [(4, 50, False), (5, 29, False), (5, 30, True), (5, 31, True), (6, 3, True)],
)
def test_m5_a_peer_that_lost_acknowledged_entries_or_its_term_is_rejected(
    term: int, last_index: int, heard: bool
) -> None:
    """A disk copy taken from a running member has a valid generation but a shorter log.

    Only a leader of a later term may remove acknowledged entries.
    """
    validator = replace(VALIDATOR, receipts={2: (7, 5, 30)})
    refusal = validator.refusal(replace(HELLO, generation=8, nonce=1, term=term, last_index=last_index))
    assert (refusal is None) == heard
    assert heard or "older disk" in str(refusal)
    same_opening = replace(HELLO, term=term, last_index=last_index)
    assert validator.refusal(same_opening) is None, "a handshake describes the log at startup, not later appends"


@pytest.mark.parametrize(
    ("change", "is_newcomer"),
    [({}, False), ({"generation": 8}, True), ({"nonce": 98}, True), ({"nonce": 98, "cluster_id": 0xC2}, False)],
)
def test_m5_only_an_unknown_process_of_the_same_cluster_is_a_newcomer(change, is_newcomer) -> None:
    assert replace(HELLO, **change).is_newcomer(0xC1, VALIDATOR.generations) == is_newcomer


def test_l1_a_handshake_carries_the_release_and_feature_level() -> None:
    runs = ReleaseInfo("0.2.0", 1, new=True)
    said = replace(HELLO, url=with_fragment("http://b:2380", runs))
    assert Hello.decode(said.encode()).runs == runs
    assert said.url == "http://b:2380#release=0.2.0&level=1&new"


@pytest.mark.parametrize(
    ("fragment", "runs"),
    [
        ("release=0.3.0rc1&level=2", ReleaseInfo("0.3.0rc1", 2)),
        ("release=0.4.0&level=3&new&zone=a&b=c", ReleaseInfo("0.4.0", 3, True)),
        ("release=0.4.0&level=3&newer", ReleaseInfo("0.4.0", 3)),
        ("", ReleaseInfo()),
        ("release=0.2.0", ReleaseInfo()),
        ("release=0.2.0&level=-1", ReleaseInfo()),
        ("release=0.2.0&level=99999", ReleaseInfo()),
        ("release=0.2.0&level=1\n", ReleaseInfo()),
        ("release=0.2.0&level=\u0661", ReleaseInfo()),
        (f"release={'9' * 41}&level=1", ReleaseInfo()),
        ("level=1&release=0.2.0", ReleaseInfo()),
    ],
)
def test_l1_the_release_of_a_peer_is_parsed_from_its_handshake_url_and_defaults_to_the_first_release(
    fragment: str, runs: ReleaseInfo
) -> None:
    assert replace(HELLO, url=f"http://b:2380#{fragment}").runs == runs


@given(st.text(max_size=4000))
def test_l1_parsing_release_info_from_an_arbitrary_url_never_fails(url: str) -> None:
    runs = replace(HELLO, url=url).runs
    assert 0 <= runs.level <= 9999 and len(runs.release) <= 40


def test_l4_a_peer_below_the_feature_level_of_the_cluster_is_rejected_with_upgrade_advice() -> None:
    assert replace(VALIDATOR, level=4).refusal(HELLO) is None
    assert replace(VALIDATOR, level=9).refusal(HELLO) == (
        f"member 2 runs release {__version__}, and this cluster is at feature level 9: "
        "upgrade that member to a release of feature level 9"
    )


@pytest.mark.parametrize("fragment", ["", "#release=0.4.0&level=3", "#release=0.7.9&level=4"])
def test_l7_a_peer_before_the_previous_release_is_rejected(fragment: str) -> None:
    reason = VALIDATOR.refusal(replace(HELLO, url=f"http://b:2380{fragment}"))
    assert reason is not None and "stop all members" in reason
    assert not any(text in reason for text in (OLDER_DISK, RUNS_TWICE, BOOTSTRAPPED, REMOVED)), "it would exit for good"


@pytest.mark.parametrize("release", [PREVIOUS, "1.0.0", f"{__version__}.dev1"])
def test_l7_a_peer_of_the_previous_or_a_later_release_is_accepted(release: str) -> None:
    assert VALIDATOR.refusal(replace(HELLO, url=f"http://b:2380#release={release}&level=4")) is None


def test_l7_the_oldest_peer_is_the_previous_release() -> None:
    assert series([version for version in RELEASES if version != __version__][-1]) == OLDEST_PEER


def test_l4_a_stale_disk_is_reported_in_preference_to_an_outdated_release() -> None:
    assert OLDER_DISK in str(replace(VALIDATOR, level=9).refusal(replace(HELLO, generation=6)))
