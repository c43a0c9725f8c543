"""A starting member warns about the failure flags of the persistent memory under its log buffer."""

from __future__ import annotations

import io
from pathlib import Path

import pytest
from raftkv_node.adr.environment import Environment
from raftkv_node.config.loading import parse_arguments
from raftkv_node.server.lifecycle import start
from raftkv_node.server.runtime.log import Logger

from tests.support.adr.sysfs import Sysfs


@pytest.mark.parametrize(
    ("flag", "warns"), [("flush_fail", True), ("save_fail", True), ("restore_fail", True), ("smart_notify", False)]
)
def test_an_nvdimm_failure_flag_is_logged_with_the_device_name_and_a_remedy(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch, flag: str, warns: bool
) -> None:
    sysfs = Sysfs(tmp_path_factory.mktemp("sys"), tmp_path)
    module = sysfs.bus / "nmem1" / "nfit"
    (module / "flags").write_text(f"{flag} \n")
    (module / "dirty_shutdown").unlink()
    monkeypatch.setattr(Environment, "sysfs", sysfs.root)
    config, lines = parse_arguments([f"--data-dir={tmp_path}", f"--adr-path={tmp_path}"], {}), io.StringIO()
    start._warn_about_file_systems(config, Logger(stream=lines))
    for text in ("the persistent memory reports an earlier failure", f"nmem1 {flag}", "ndctl list -DH"):
        assert (text in lines.getvalue()) == warns
