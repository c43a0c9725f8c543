"""The members' TLS library accepts the operator's certificates throughout a CA rotation."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest
from raftkv_node import _engine as native
from raftkv_operator.api import constants

from tests.support.engine.harness import Harness
from tests.support.operator.certificates import MEMBERS, annotate, created, secrets
from tests.support.operator.world import NAME


@pytest.mark.slow
def test_members_connect_with_certificates_from_before_and_after_a_ca_rotation(tmp_path: Path) -> None:
    world = created()
    world.settle()
    ages = [secrets(world)[MEMBERS]]
    for word in ("first", "second"):
        annotate(world, constants.ANNOTATION_ROTATE, word)
        world.settle(world.operator())
        ages.append(secrets(world)[MEMBERS])
        world.now += timedelta(minutes=10)
    configs = []
    for number, age in enumerate(ages):
        folder = tmp_path / str(number)
        folder.mkdir()
        files = [folder / name for name in ("tls.crt", "tls.key", "ca.crt")]
        for file in files:
            file.write_bytes(age[file.name])
        configs.append(native.TlsConfig(*map(str, files), require_client_cert=True))
    members = [Harness(peer_backoff_min_seconds=0.01) for _ in configs]
    ports = [member.engine.listen_peer("127.0.0.1", 0, one) for member, one in zip(members, configs, strict=True)]
    for member in members:
        member.start(grpc=False)
    try:
        for member, config in zip(members, configs, strict=True):
            for number, port in enumerate(ports):
                named = config.named(f"{NAME}-{number}-0.{NAME}-peers.default.svc")
                member.engine.peer_connect(number, "127.0.0.1", port, b"hello", named)
            member.event(native.EV_PEER_UP, len(ports))
    finally:
        for member in members:
            member.close()
