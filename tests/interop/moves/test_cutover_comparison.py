"""The comparison of a cutover needs little memory, and reads only recent changes while the source is fenced."""

import pytest
from raftkv_node.follow import cutover
from raftkv_node.follow.comparison import ClustersDiffer
from raftkv_node.follow.target import FOLLOWING
from raftkv_node.remote.client import Remote
from raftkv_node.store.encoding import record, record_id

from tests.interop.moves.harness import move

pytestmark = pytest.mark.slow


def before_the_fence(monkeypatch, action):
    raise_fence = cutover.raise_fence
    monkeypatch.setattr(cutover, "raise_fence", lambda *arguments: (action(), raise_fence(*arguments)))


def test_a_cutover_compares_keys_without_range_scans(tmp_path, monkeypatch, capsys):
    call = Remote.call

    def without_ranges(remote, service, rpc, request, *more):
        assert not (rpc == "Range" and request.range_end)
        return call(remote, service, rpc, request, *more)

    def write():
        for _ in range(3):
            sides.source.put(b"late", bytes(1 << 20))
        monkeypatch.setattr(Remote, "call", without_ranges)

    with move(tmp_path, "--memory-limit", "160Mi") as sides:
        for number in range(50):
            sides.source.put(b"%d" % number, bytes(1_000_000))
        before_the_fence(monkeypatch, write)
        cutover.Cutover(sides.replicator(), 60).run(True)
        output = capsys.readouterr().out
        assert "50 keys match at revision 51" in output
        assert "1 recently changed keys and 0 leases match at revision 54" in output


def test_a_cutover_is_cancelled_if_a_recently_written_key_differs_between_source_and_replica(tmp_path, monkeypatch):
    def write():
        revision = sides.source.put(b"k", b"right")
        wrong = record(b"k", revision, revision, 1, value=b"wrong", lease=0)
        replicator.target.step(FOLLOWING, [(record_id(revision), wrong)], revision=revision)

    with move(tmp_path) as sides:
        replicator = sides.replicator()
        before_the_fence(monkeypatch, write)
        with pytest.raises(ClustersDiffer, match="at revision 2 the key b'k' differs"):
            cutover.Cutover(replicator, 60).run(True)
        assert sides.source.put(b"unfenced")
