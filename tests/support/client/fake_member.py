"""An in-process server whose revisions, cluster ID, certificates and failures a test controls."""

from __future__ import annotations

import queue
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from raftkv_node.pb import rpc_pb2 as pb
from raftkv_node.pb import rpc_pb2_grpc as services

from tests.support.engine.certificates import CertificateAuthority
from tests.support.machine import free_ports


class FakeMember(services.KVServicer, services.WatchServicer, services.LeaseServicer, services.AuthServicer):
    """Every transaction fails its comparison. A method in `failing` returns that error, and one in `hanging` hangs."""

    def __init__(self) -> None:
        self.endpoint = f"127.0.0.1:{free_ports(1)[0]}"
        self.cluster_id, self.revision, self.lag = 1, 50, 0
        self.keys: list[bytes] = []
        self.has_more = False
        self.failing: dict[str, tuple[grpc.StatusCode, str]] = {}
        self.hanging: set[str] = set()
        self.calls: Counter[str] = Counter()
        self.reads: list[pb.RangeRequest] = []
        self.start_revisions: list[int] = []
        self.password = ""
        self.client_name = b""
        self._responses: queue.SimpleQueue = queue.SimpleQueue()

    def start(self, ca: CertificateAuthority | None = None) -> None:
        self.server = server = grpc.server(ThreadPoolExecutor(8))
        services.add_KVServicer_to_server(self, server)
        services.add_WatchServicer_to_server(self, server)
        services.add_AuthServicer_to_server(self, server)
        services.add_LeaseServicer_to_server(self, server)
        if ca is None:
            server.add_insecure_port(self.endpoint)
        else:
            credentials = grpc.ssl_server_credentials([ca.pair("server").pem()], Path(ca.file).read_bytes(), True)
            server.add_secure_port(self.endpoint, credentials)
        server.start()

    def stop(self) -> None:
        self.server.stop(None).wait()

    def restart(self, ca: CertificateAuthority | None = None) -> None:
        self.stop()
        self.start(ca)

    def send(self, **fields) -> None:
        """Sends a response to the newest watch."""
        self._responses.put(pb.WatchResponse(header=self._header(), **fields))

    def close_watch(self) -> None:
        self._responses.put(None)

    def fail_watch(self, code: grpc.StatusCode, text: str) -> None:
        self._responses.put((code, text))

    def _header(self, lag=0):
        return {"cluster_id": self.cluster_id, "revision": self.revision - lag}

    def _begin(self, method, context):
        self.calls[method] += 1
        self.client_name = context.auth_context().get("x509_common_name", [b""])[0]
        if error := self.failing.get(method):
            context.abort(*error)
        cancelled = threading.Event()
        if method in self.hanging and context.add_callback(cancelled.set):
            cancelled.wait()

    def Range(self, request, context):
        self._begin("Range", context)
        self.reads.append(request)
        kvs = [{"key": key, "lease": 0xAB} for key in self.keys]
        return pb.RangeResponse(header=self._header(), kvs=kvs, more=self.has_more)

    def Txn(self, request, context):
        self._begin("Txn", context)
        return pb.TxnResponse(header=self._header())

    def Watch(self, requests, context):
        self._begin("Watch", context)
        self.start_revisions.append(next(requests).create_request.start_revision)
        responses = self._responses = queue.SimpleQueue()
        if context.add_callback(lambda: responses.put(None)):
            yield pb.WatchResponse(header=self._header(self.lag), created=True)
            for response in iter(responses.get, None):
                yield context.abort(*response) if isinstance(response, tuple) else response

    def Authenticate(self, request, context):
        if request.password != self.password:
            text = "etcdserver: authentication failed, invalid user ID or password"
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, text)
        return pb.AuthenticateResponse(token=request.password)

    def LeaseGrant(self, request, context):
        self._begin("LeaseGrant", context)
        return pb.LeaseGrantResponse(ID=0xAB, TTL=request.TTL)

    def LeaseKeepAlive(self, requests, context):
        self._begin("LeaseKeepAlive", context)
        yield pb.LeaseKeepAliveResponse(TTL=600)

    def LeaseRevoke(self, request, context):
        self._begin("LeaseRevoke", context)
        return pb.LeaseRevokeResponse()
