"""Fills a database with history, for the tests of `--auto-compaction-when-full`."""

from __future__ import annotations

from functools import partial

import grpc
from raftkv_node.pb import rpc_pb2

from tests.support.polling import wait_until
from tests.support.server.users import Client
from tests.support.values import incompressible

FLAG = "--auto-compaction-when-full"
COMPACTIONS = "raftkv_compactions_when_full_total"
VALUE = incompressible(40_000)


def overwrite(client: Client, size_bytes: int, key: bytes = b"hot") -> list[int]:
    """Writes about `size_bytes` to one key, and returns the revisions. Repeats a put that the quota rejects."""
    revisions: list[int] = []

    def put(number: int) -> bool:
        try:
            response = client.kv.Put(rpc_pb2.PutRequest(key=key, value=b"%d " % number + VALUE))
        except grpc.RpcError as error:
            if "database space exceeded" not in str(error):
                raise
            return False
        revisions.append(response.header.revision)
        return True

    for number in range(size_bytes // len(VALUE)):
        wait_until("room for a put", partial(put, number))
    return revisions
