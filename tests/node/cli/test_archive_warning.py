"""The warning about an archive's destination that looks like a subcommand."""

from pathlib import Path
from unittest.mock import Mock

import pytest
from raftkv_node.backup.archive import cli


@pytest.mark.parametrize(("place", "warns"), [("list", True), ("./list", False)])
def test_archive_list_still_archives_but_suggests_the_status_command(
    tmp_path: Path, monkeypatch, capsys, place: str, warns: bool
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("threading.excepthook", Mock())  # The command replaces it.
    monkeypatch.setattr(cli, "ClusterClient", Mock())
    monkeypatch.setattr(cli.Archiver, "run", run := Mock())
    assert (cli.main([place]), run.call_count) == (0, 1)
    assert ("did you mean `raftkv archive status FROM`" in capsys.readouterr().err) == warns
