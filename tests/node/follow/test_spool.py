"""The queue of watch responses loses and reorders nothing when it spills to a file."""

from raftkv_node.follow import spool


def test_queued_watch_responses_keep_their_order_when_they_spill_to_disk(tmp_path, monkeypatch):
    monkeypatch.setattr(spool, "MEMORY_BYTES", 1)
    queue = spool.Spool(tmp_path, 1 << 20)
    with queue._file:
        for _ in range(2):  # The second round reuses the truncated file.
            queue.put(b"in memory")
            queue.put(b"spilled")
            assert queue.take(0) == b"in memory"
            queue.put(b"later")
            assert [queue.take(0) for _ in range(3)] == [b"spilled", b"later", None]
            assert queue.waiting_bytes == 0
