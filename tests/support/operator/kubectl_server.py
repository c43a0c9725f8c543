"""A fake API server for tests of the kubectl plugin."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
from raftkv_operator.api import constants
from raftkv_operator.api.types import Object

from tests.support.operator.kubeconfig import CONFIG
from tests.support.operator.recorded_state import recorded

CLUSTERS = f"/apis/{constants.API_VERSION}/namespaces/shop/{constants.PLURAL}"
CORE = "/api/v1/namespaces/shop"


class Server(ThreadingHTTPServer):
    """An API server that serves one cluster, records patches, and serves only the Secrets that a test declares."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.record = json.loads(json.dumps(recorded()).replace('"namespace": "default"', '"namespace": "shop"'))
        self.edits: list[tuple[dict[str, list[str]], Object]] = []
        self.requested: list[str] = []
        self.forbidden = ""
        self.secrets: dict[str, Object | None] = {}
        """The Secrets that a command may request, by name. None stands for one that does not exist."""

    def answer(self, path: str) -> Object | str | None:
        """Returns the response body for a path, or None if the path is unknown."""
        record = self.record
        lists = {"pods": record["pods"], "persistentvolumeclaims": record["claims"], "events": record["events"]}
        if path.startswith(CORE) and path.rpartition("/")[2] in lists:
            return {"items": lists[path.rpartition("/")[2]]}
        for name, said in record["figures"].items():
            if path == f"{CORE}/pods/{name}-0:2381/proxy/metrics":
                return str(said)
            if path == f"{CORE}/pods/{name}-0/log":
                return f"{name} has begun\nand serves\n"
        found: dict[str, Object | None] = {
            CLUSTERS: {"items": [record["cluster"]]},
            f"{CLUSTERS}/demo": record["cluster"],
            **{f"{CORE}/secrets/{name}": secret for name, secret in self.secrets.items()},
            "/version": {"gitVersion": "v1.36.2"},
            "/api/v1/pods": {"items": []},
            "/apis/apps/v1/namespaces/shop/statefulsets": {"items": []},
        }
        return found.get(path)


class Handler(BaseHTTPRequestHandler):
    server: Server

    def do_GET(self) -> None:
        path = urlsplit(self.path).path
        self.server.requested.append(path)
        if self.server.forbidden and self.server.forbidden in path:
            self._respond(403, {"reason": "Forbidden", "message": "no right to it"})
        else:
            found = self.server.answer(path)
            if isinstance(found, str) and (limit := parse_qs(urlsplit(self.path).query).get("limitBytes")):
                found = found[: int(limit[0])]  # as the kubelet does
            self._respond(200 if found is not None else 404, found or {"reason": "NotFound", "message": path})

    def do_PATCH(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.edits.append((parse_qs(urlsplit(self.path).query), body))
        self._respond(200, self.server.record["cluster"])

    def _respond(self, code: int, found: Object | str) -> None:
        raw = (found if isinstance(found, str) else json.dumps(found)).encode()
        self.send_response(code)
        self.send_header("Content-Length", str(len(raw)))
        self.end_headers()
        self.wfile.write(raw)

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    """Starts the server, and makes a kubeconfig for it the only one visible. Its context sets the namespace."""
    found = Server()
    config = tmp_path / "config"
    text = CONFIG.format(port=found.server_address[1]).replace("user: u}", "user: u, namespace: shop}")
    config.write_text(text)
    monkeypatch.setenv("KUBECONFIG", str(config))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    thread = threading.Thread(target=found.serve_forever, kwargs={"poll_interval": 0.05})
    thread.start()
    yield found
    found.shutdown()
    thread.join()
    found.server_close()
    read = {path.rpartition("/")[2] for path in found.requested if "secret" in path}
    assert read <= found.secrets.keys(), "a command reads no Secret that it does not need"
