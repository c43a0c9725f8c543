"""A simulated cluster whose certificates the operator manages."""

from __future__ import annotations

import base64
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from raftkv_operator.api.types import Object
from raftkv_operator.certificates import pem
from raftkv_operator.observe.interfaces import SECRETS

from tests.support.operator.world import NAME, World, sample

MEMBERS, CLIENTS, CA_SECRET = f"{NAME}-tls", f"{NAME}-tls-client", f"{NAME}-tls-ca"
PEERS = f"{NAME}-tls-peer"


def created(spec: Object | None = None) -> World:
    """Returns a world whose clock starts 30 days ago, so that the certificates it issues are valid in real time."""
    world = World()
    world.now = datetime.now(UTC).replace(microsecond=0) - timedelta(days=30)
    world.apply(spec or secure())
    return world


def secure(tls: Object | None = None) -> Object:
    return {**sample(3), "tls": tls or {}}


def secret_value(world: World, secret: str, key: str = "tls.crt") -> bytes:
    found = world.get(SECRETS, secret)
    assert found is not None
    return base64.b64decode(found["data"][key])


def annotate(world: World, name: str, word: str) -> None:
    world.cluster["metadata"].setdefault("annotations", {})[name] = word
    world.touch(world.cluster)


def handshake(server: dict[str, bytes], client: dict[str, bytes], folder: Path, host: str) -> None:
    """Performs an in-memory mutual TLS handshake between a server and a client, each with its own Secret."""
    contexts = []
    for side, data in ((ssl.PROTOCOL_TLS_SERVER, server), (ssl.PROTOCOL_TLS_CLIENT, client)):
        context = ssl.SSLContext(side)
        (folder / "pair.pem").write_bytes(data["tls.crt"] + data["tls.key"])
        context.load_cert_chain(folder / "pair.pem")
        context.load_verify_locations(cadata=data["ca.crt"].decode())
        context.verify_mode = ssl.CERT_REQUIRED
        contexts.append(context)
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ours = contexts[1].wrap_bio(back, there, server_hostname=host)
    theirs = contexts[0].wrap_bio(there, back, server_side=True)
    waiting = [ours, theirs]
    for _ in range(10):
        for one in list(waiting):
            try:
                one.do_handshake()
                waiting.remove(one)
            except ssl.SSLWantReadError:
                pass
        if not waiting:
            return
    raise AssertionError("no end of the handshake")


def secrets(world: World) -> dict[str, dict[str, bytes]]:
    return {
        name: {key: secret_value(world, name, key) for key in ("tls.crt", "tls.key", "ca.crt")}
        for name in (MEMBERS, CLIENTS)
    }


def provide_certificate(world: World, name: str, authority: Any, hosts: tuple[str, ...], days: int = 0) -> None:
    certificate, key, _ = authority
    leaf, leaf_key = pem.issue(certificate, key, name, hosts, world.now - timedelta(days=days))
    data = {"tls.crt": pem.write([leaf]), "tls.key": leaf_key, "ca.crt": pem.write([certificate])}
    body = {"metadata": {"name": name}, "data": {k: base64.b64encode(v).decode() for k, v in data.items()}}
    world.objects.pop((SECRETS.plural, name), None)
    world.store(SECRETS, body)


HOSTS = (f"{NAME}.default.svc", f"*.{NAME}-peers.default.svc")
