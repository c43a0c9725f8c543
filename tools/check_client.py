"""Runs the Python client's tests on its wheel, outside the checkout: ``make test-client-wheel``.

The wheel is installed for the oldest and the newest supported Python, which come from conda-forge. The tests, their
helpers and the manual are copied to a temporary directory without the client's sources. The members run from the
checkout's own environment. Arguments that this script does not know are passed to pytest.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from tools import EXIT_UNAVAILABLE, ROOT, PackageUnavailable
from tools.check_package import run
from tools.conda import installed

TEST_PACKAGES = ("anyio", "gevent", "gunicorn", "hypothesis", "mypy", "pytest", "starlette", "uvicorn")
COPIED = (
    *("pyproject.toml", "client/README.md", ".github", "docs", "tests", "tools"),
    *("deploy", "node", "operator", "playground"),
)
"""The tests import the protocol, the launcher of members and the format of a user's Secret from the other packages."""
NEED_SOURCES = (
    "tests/client/test_package.py::test_installed_package_works_alongside_aetcd",
    "tests/client/test_package.py::test_bundled_descriptors_match_the_proto_files",
)
_IGNORED = shutil.ignore_patterns("target", "build", "*.egg-info", "__pycache__")


def supported_pythons() -> list[str]:
    """Returns the client's oldest Python, and the newest that the project supports."""
    client, project = (tomllib.loads((path / "pyproject.toml").read_text()) for path in (ROOT / "client", ROOT))
    (oldest,) = re.findall(r">=(3\.\d+)", client["project"]["requires-python"])
    (too_new,) = re.findall(r"<3\.(\d+)", project["project"]["requires-python"])
    return [oldest, f"3.{int(too_new) - 1}"]


def build_wheel(directory: Path) -> Path:
    sources = shutil.copytree(ROOT / "client", directory / "sources", ignore=_IGNORED)
    run(sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", sources, directory=directory)
    shutil.rmtree(sources)
    (wheel,) = directory.glob("*.whl")
    return wheel


def copy_tests(target: Path) -> None:
    for name in COPIED:
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        if (ROOT / name).is_dir():
            shutil.copytree(ROOT / name, target / name, ignore=_IGNORED)
        else:
            shutil.copy(ROOT / name, target / name)
    for engine in list((target / "node" / "raftkv_node").glob("_engine.*.so")):  # It works on every supported Python.
        engine.rename(engine.with_name("_engine.abi3.so"))
    (target / "build").mkdir()
    (target / "build" / "downloads").symlink_to(ROOT / "build" / "downloads")


def install(version: str, wheel: Path, environment: Path, copy: Path) -> Path:
    """Creates an environment with the wheel and the packages that the tests import. Returns its interpreter."""
    run(installed(f"python={version}") / "python3", "-m", "venv", environment, directory=copy)
    python = environment / "bin" / "python"
    pip = (python, "-m", "pip", "--disable-pip-version-check", "install", "--quiet", "--no-compile")
    locks = ("--constraint", ROOT / "requirements.lock", "--requirement", ROOT / "requirements-runtime.lock")
    # conda-forge's Python ignores the system's CAs, which a package mirror may require.
    trusted = {"SSL_CERT_FILE": path} if (path := ssl.get_default_verify_paths().cafile) else {}
    run(*pip, *locks, wheel, *TEST_PACKAGES, directory=copy, **trusted)
    (site,) = environment.glob(f"lib/python{version}/site-packages")
    (site / "members.pth").write_text("".join(f"{copy / name}\n" for name in ("node", "operator", "playground")))
    (environment / "bin" / "raftkv").symlink_to(Path(sys.executable).with_name("raftkv"))
    return python


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--python", metavar="VERSION", help="test only this version, for example 3.12")
    options, pytest_arguments = parser.parse_known_args()
    results = {}
    with tempfile.TemporaryDirectory(prefix="raftkv-client-") as scratch:
        directory = Path(scratch)
        wheel, copy = build_wheel(directory), directory / "copy"
        copy_tests(copy)
        for version in [options.python] if options.python else supported_pythons():
            try:
                python = install(version, wheel, directory / version, copy)
            except PackageUnavailable as error:
                print(error, file=sys.stderr)
                return EXIT_UNAVAILABLE
            deselected = [f"--deselect={test}" for test in NEED_SOURCES]
            command = [str(python), "-m", "pytest", "-q", "tests/client", *deselected, *pytest_arguments]
            variables = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
            results[version] = subprocess.run(command, cwd=copy, env=variables, check=False).returncode
    for version, code in results.items():
        print(f"{wheel.name} on Python {version}: {'FAILED' if code else 'passed'}")
    return int(any(results.values()))


if __name__ == "__main__":
    sys.exit(main())
