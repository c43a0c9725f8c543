"""A mutating webhook that adds a container to members' pods, as a service mesh does."""

from __future__ import annotations

import base64
import json
import ssl
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from tests.deployment.e2e.kube import START_SECONDS, Kubectl, wait_until
from tests.support.engine.certificates import CertificateAuthority

CONTAINER = "mesh"


def _server(field: str, script: str, ca: CertificateAuthority) -> ThreadingHTTPServer:
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            request = review.pop("request")
            spec = request["object"]["spec"]
            member = spec["containers"][0]
            added = {key: member[key] for key in ("image", "imagePullPolicy", "securityContext") if key in member}
            added |= {"name": CONTAINER, "command": ["python3", "-c", script]}
            patch = [{"op": "add", "path": f"/spec/{field}", "value": [added, *spec.get(field, ())]}]
            encoded = base64.b64encode(json.dumps(patch).encode()).decode()
            review["response"] = {"uid": request["uid"], "allowed": True, "patchType": "JSONPatch", "patch": encoded}
            body = json.dumps(review).encode()
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    server, pair = ThreadingHTTPServer(("127.0.0.1", 0), Handler), ca.pair("injector")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert, pair.key)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    return server


def _configuration(namespace: str, cluster: str, port: int, ca: CertificateAuthority) -> dict[str, Any]:
    bundle = base64.b64encode(Path(ca.file).read_bytes()).decode()
    webhook = {
        "name": "injector.raftkv.test",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": {"url": f"https://127.0.0.1:{port}/", "caBundle": bundle},
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
        "objectSelector": {"matchLabels": {"raftkv.dev/cluster": cluster}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
    }
    return {
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": f"{namespace}-{cluster}"},
        "webhooks": [webhook],
    }


@contextmanager
def injecting(kubectl: Kubectl, cluster: str, field: str, script: str, directory: Path) -> Iterator[None]:
    """Adds a container that runs a Python `script` to the list `field` of a cluster's new pods.

    The tests share the API server's network namespace, so the webhook listens on loopback.
    """
    ca = CertificateAuthority(directory)
    probe = ("run", "probe", "--image=none", f"--labels=raftkv.dev/cluster={cluster}", "--dry-run=server")

    def is_active() -> bool:
        return CONTAINER in kubectl.run(*probe, f"--output=jsonpath={{.spec.{field}[*].name}}").split()

    with _server(field, script, ca) as server, ExitStack() as cleanup:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        cleanup.callback(server.shutdown)
        configuration = _configuration(kubectl.namespace, cluster, server.server_port, ca)
        kubectl.create(configuration)
        cleanup.callback(wait_until, "the removal of the webhook", lambda: not is_active(), START_SECONDS)
        cleanup.callback(kubectl.everywhere, "delete", configuration["kind"], configuration["metadata"]["name"])
        wait_until("the webhook", is_active, START_SECONDS)
        yield
