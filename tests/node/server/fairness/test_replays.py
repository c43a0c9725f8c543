"""How watchers that replay the history share the reads of it."""

from __future__ import annotations

from pathlib import Path

from raftkv_node.pb import rpc_pb2
from raftkv_node.store import commands
from raftkv_node.store.store import Store
from raftkv_node.store.watch.hub import WatchHub
from raftkv_node.store.watch.resync_job import JOB_RECORDS

REVISIONS = 2 * JOB_RECORDS


def test_watches_from_the_oldest_revision_do_not_starve_the_watch_of_another_client(tmp_path: Path) -> None:
    store = Store.open(tmp_path / "store", cluster_id=1, member_id=2, start_thread=False)
    store.set_term(1)
    payloads = [rpc_pb2.PutRequest(key=b"k", value=bytes(1000)).SerializeToString()] * REVISIONS
    batch = commands.decode_batch(commands.encode_batch(1, 1, bytes((commands.PUT,)) * REVISIONS, payloads))
    store.apply(1, 1, batch, None, False)
    hub = WatchHub(store)
    other = hub.open_stream(0.0)
    other.client = "other"
    start = REVISIONS // 4
    hub.create(other, rpc_pb2.WatchCreateRequest(key=b"k", start_revision=start))
    for _ in range(4):
        flood = hub.open_stream(0.0)
        flood.client = "flood"
        hub.create(flood, rpc_pb2.WatchCreateRequest(key=b"k", start_revision=1))
        job = hub.start_resync(short=True)
        assert job is not None
        job.run()
        hub.finish_resync(job)
        hub.close_stream(flood)
    responses = [rpc_pb2.WatchResponse.FromString(message) for message in other.output]
    revisions = [event.kv.mod_revision for response in responses for event in response.events]
    assert 0 < len(revisions) < 200, "one short job"
    assert revisions == list(range(start, start + len(revisions)))
    store.close(commit=False)
