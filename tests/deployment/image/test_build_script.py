"""`make image` without a real build: its docker commands, and its errors if a prerequisite is missing."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

_ROOT = Path(__file__).parents[3]
_VERSION = re.findall(r'^version = "(.*)"', (_ROOT / "pyproject.toml").read_text(), flags=re.MULTILINE)[0]


def _make_image(folder: Path, docker: str, **variables: str) -> tuple[subprocess.CompletedProcess[str], list[str]]:
    """Runs `make image` with a scripted fake docker. Returns the result and the arguments of the docker calls."""
    program, notes = folder / "docker", folder / "notes"
    program.write_text(f'#!/bin/sh\necho "$*" >> {notes}\n{docker}\n')
    program.chmod(0o755)
    notes.touch()
    environment = {**os.environ, "PATH": f"{folder}:{os.environ['PATH']}"}
    command = ["make", "--no-print-directory", "image", *(f"{name}={value}" for name, value in variables.items())]
    done = subprocess.run(command, cwd=_ROOT, env=environment, capture_output=True, text=True, timeout=60, check=False)
    return done, notes.read_text().splitlines()


def test_all_images_are_built_from_the_configured_base_image_and_pushed(tmp_path: Path) -> None:
    done, calls = _make_image(tmp_path, "exit 0", PUSH="registry.example/team/", BASE="my-debian")
    assert done.returncode == 0, done.stderr
    names = [f"registry.example/team/{name}:{_VERSION}" for name in ("raftkv", "raftkv-node", "raftkv-operator")]
    assert [call.split()[-1] for call in calls if call.startswith("push")] == names
    builds = [call for call in calls if call.startswith("build")]
    assert [re.findall(r"--tag (\S+) \.$", call)[0] for call in builds] == names
    assert [re.findall(r"--target (\S+)", call) for call in builds] == [[], ["node"], ["operator"]]
    assert all("--build-arg BASE=my-debian" in call and f"VERSION={_VERSION}" in call for call in builds)


@pytest.mark.parametrize(
    ("docker", "variables", "says"),
    [
        ("exit 0", {"PLATFORMS": "linux/arm64"}, "PLATFORMS needs PUSH"),
        ("exit 1", {}, "no Docker engine answers"),
        ('[ "$1" != buildx ]', {"PLATFORMS": "linux/arm64", "PUSH": "registry.example"}, "buildx"),
    ],
)
def test_a_missing_prerequisite_is_reported_before_any_build(
    tmp_path: Path, docker: str, variables: dict[str, str], says: str
) -> None:
    done, calls = _make_image(tmp_path, docker, **variables)
    assert done.returncode != 0 and says in done.stderr
    assert not [call for call in calls if "--tag" in call]
