"""`total_timeout` limits a call that sends several requests, and `modify` pauses between its attempts."""

import time

import pytest
from raftkv_client import DeadlineExceeded, keys
from raftkv_client.deadlines import UNLIMITED
from raftkv_client.members import Members

LONG_SECONDS = 60
CALLS = {
    "endless conflicts": ((), lambda client, **limit: client.modify("k", lambda _: "v", **limit)),
    "endless pages": ((), lambda client, **limit: client.get_prefix("k", **limit)),
    "lease": (["LeaseGrant"], lambda client, **limit: client.lease(**limit).open()),
    "lock": (["Txn", "LeaseRevoke"], lambda client, **limit: client.lock("l", ttl=600, **limit).acquire()),
    "election": (["LeaseGrant"], lambda client, **limit: client.elect("e", "v", **limit).acquire()),
    "cache": (["Watch"], lambda client, **limit: client.cache("k", **limit).open()),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CALLS)
def test_total_timeout_expires_before_the_timeout_of_a_request(connect, fake, name, monkeypatch):
    monkeypatch.setattr("raftkv_client.leases.CLEANUP_SECONDS", 0.05)
    fake.hanging, call = CALLS[name]
    fake.keys, fake.has_more = [b"k"], name == "endless pages"
    begin = time.monotonic()
    with connect(fake.endpoint, timeout=LONG_SECONDS) as client, pytest.raises(DeadlineExceeded):
        call(client, total_timeout=0.15)
    assert time.monotonic() - begin < LONG_SECONDS / 2


@pytest.mark.slow
@pytest.mark.parametrize("hanging", ["Range", "Txn"])
def test_only_an_expiry_during_the_write_sets_may_have_happened(connect, fake, hanging):
    with connect(fake.endpoint) as client:
        client.get("k")
        fake.hanging = {hanging}
        with pytest.raises(DeadlineExceeded) as raised:
            client.modify("k", lambda _: "v", total_timeout=1 if hanging == "Txn" else 0.1)
    assert raised.value.may_have_happened == (hanging == "Txn")


def test_modify_does_not_write_after_its_callback_has_used_up_the_time(connect, fake):
    with connect(fake.endpoint) as client, pytest.raises(DeadlineExceeded) as raised:
        client.modify("k", lambda _: time.sleep(0.1) or "v", total_timeout=0.1)
    assert not raised.value.may_have_happened and not fake.calls["Txn"]


def test_a_repeatable_write_that_times_out_sets_may_have_happened(connect, fake):
    fake.hanging = {"Txn", "LeaseRevoke"}
    with connect(fake.endpoint) as client:
        for write, argument in ((client.revoke, 7), (client.elect("e", "v").proclaim, "w")):
            with pytest.raises(DeadlineExceeded) as raised:
                write(argument, timeout=0.05)
            assert raised.value.may_have_happened


def test_modify_pauses_with_jitter_and_gives_each_request_the_whole_timeout():
    flow = keys.modify(Members(1, 10, None, None, None), "k", lambda _: "v", 600, UNLIMITED)
    steps = [next(flow), *(flow.send(b"") for _ in range(299))]
    pauses = {step.seconds for step in steps[2::3]}
    assert len(pauses) == 100 and 0.5 < max(pauses) / keys.MAX_CONFLICT_BACKOFF_SECONDS <= 1
    reads, writes = steps[::3], steps[1::3]  # The first attempt of a read keeps half the time for another member.
    assert all(step.timeout > 295 for step in reads) and all(step.timeout > 590 for step in writes)
