"""The import order that the images configure, in a virtual environment like theirs."""

import shutil
import subprocess
import venv
from pathlib import Path


def test_own_packages_precede_pythonpath_and_other_injected_modules_still_load(tmp_path):
    environment, injected = tmp_path / "raftkv", tmp_path / "raftkv-injected"
    venv.create(environment, symlinks=True)
    (site,) = environment.glob("lib/python*/site-packages")
    for directory, origin in ((site, "own"), (injected, "injected")):
        (directory / "google").mkdir(parents=True)
        (directory / "google" / "protobuf.py").write_text(f"print('{origin} protobuf')")
    (injected / "google" / "rpc.py").write_text("print('injected rpc')")
    (injected / "sitecustomize.py").write_text("import google.protobuf, google.rpc")

    def imported():
        command = [environment / "bin" / "python", "-c", "import google.protobuf"]
        return subprocess.check_output(command, env={"PYTHONPATH": str(injected)}, text=True).splitlines()

    assert imported() == ["injected protobuf", "injected rpc"]
    shutil.copy(Path(__file__).parents[1] / "packaging" / "own-packages-first.pth", site)
    assert imported() == ["own protobuf", "injected rpc"]
