"""The ballast of a large volume waits only while space is plentiful."""

from pathlib import Path
from unittest.mock import MagicMock

import pytest
from raftkv_node.adr.free_space import Usage
from raftkv_node.adr.volume import Volume
from raftkv_node.server.space.meter import Meter


@pytest.mark.parametrize(("free_gib", "has_ballast"), [(50, False), (1, True)])
def test_d27_a_ballast_file_is_created_on_a_large_volume_only_when_free_space_is_low(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, free_gib: int, has_ballast: bool
) -> None:
    volume, store = Volume(tmp_path), MagicMock(db_size_bytes=0)
    store.backend.size_bytes = store.backend.reservation.end_bytes = 0
    monkeypatch.setattr(volume, "usage", lambda: Usage(100 << 30, free_gib << 30))
    monkeypatch.setattr(volume, "unit_bytes", lambda _usage: 4096)
    Meter([volume], MagicMock(lacks_space=False, unwritten_bytes=0, stored_bytes=0), store, MagicMock())
    assert bool(volume.ballast_bytes()) == has_ballast
