"""Every way to build a release uses the versions that the tests use. `make lock` corrects a difference."""

import re
import subprocess
import sys
import tomllib

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tools import ROOT
from tools.lock import TOOLS_LOCK, pins

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
GROUPS, EXTRAS = PROJECT["dependency-groups"], PROJECT["project"]["optional-dependencies"]


def locked(lock):
    return set(pins((ROOT / lock).read_text()))


def build_pins(directory):
    requirements = tomllib.loads((ROOT / directory / "pyproject.toml").read_text())["build-system"]["requires"]
    found = set(pins("\n".join(requirements)))
    assert len(found) == len(requirements), "a build requirement is not pinned"
    return found


@pytest.mark.parametrize(
    ("lock", "requirements"),
    [
        ("requirements.lock", PROJECT["project"]["dependencies"] + EXTRAS["dev"] + GROUPS["build"]),
        ("requirements-runtime.lock", PROJECT["project"]["dependencies"] + EXTRAS["s3"]),
        (TOOLS_LOCK, GROUPS["build"] + GROUPS["tools"]),
        ("requirements-docs.lock", GROUPS["docs"] + EXTRAS["docs"]),
    ],
)
def test_each_lock_satisfies_its_requirements(lock, requirements):
    for requirement in map(Requirement, requirements):
        versions = [version for name, version in locked(lock) if name == canonicalize_name(requirement.name)]
        assert versions and all(version in requirement.specifier for version in versions), requirement


def test_the_images_and_the_tools_have_the_tested_versions():
    tested = locked("requirements.lock")
    assert locked("requirements-runtime.lock") <= tested
    assert {pin for pin in locked(TOOLS_LOCK) if pin[0] in dict(tested)} <= tested


@pytest.mark.parametrize("directory", [".", "client", "operator"])
def test_pip_builds_each_distribution_with_the_locked_tools(directory):
    assert build_pins(directory) <= locked(TOOLS_LOCK)


def test_the_dependencies_of_the_build_requirements_are_pinned_too():
    pinned = dict(build_pins(".")).keys()
    entries = re.findall(r"^([\w-]+)==.*\n((?: +#.*\n)+)", (ROOT / TOOLS_LOCK).read_text(), re.MULTILINE)
    indirect = {name for name, required_by in entries if pinned & set(required_by.split())}
    assert indirect and pinned == indirect | {Requirement(text).name for text in GROUPS["build"]}


def test_the_dockerfile_installs_only_declared_and_locked_tools():
    (command,) = re.findall(r"pip install (.*)", (ROOT / "Dockerfile").read_text().replace("\\\n", ""))
    _, packages = command.split(f"--constraint {TOOLS_LOCK}")
    build, tools = ({Requirement(text).name for text in GROUPS[group]} for group in ("build", "tools"))
    assert build <= set(packages.split()) <= build | tools


@pytest.mark.parametrize(("flag", "remedy"), [("--package=mio", "CRATE="), ("--crate=mypy", "PACKAGE=")])
def test_an_unknown_name_is_rejected_instead_of_updating_nothing(flag, remedy):
    command = [sys.executable, "-m", "tools.lock", "node/native", flag]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 1 and remedy in done.stderr
