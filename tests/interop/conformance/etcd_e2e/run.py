"""Runs etcd's own end-to-end tests against `raftkv node`: `make etcd-e2e`.

The tests come from Debian's package and are compiled into `.cache`. Each runs in a network namespace of its own that
has only a loopback device. `excluded.py` lists the tests that are left out, each with its reason.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path

from tests.interop.conformance.etcd_e2e.excluded import EXCLUDED
from tests.support.server.etcd_process import etcd_programs
from tests.support.storage import durability_variables
from tools import EXIT_UNAVAILABLE, debian, golang

ROOT = Path(__file__).parents[4]
LOGS = ROOT / "build" / "etcd-e2e"
TEST_TIMEOUT_SECONDS = 180
OTHER_ADDRESS = re.compile(r'"\w+://(?!(localhost|127\.0\.0\.\d+|0\.0\.0\.0|etcd\.unix)\b)[\w-]+(\.[\w-]+)+')
# The process namespace ends the members that a failed test leaves behind.
ISOLATED = ("unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--fork", "--kill-child")
RUN_ALONE = "TestWatchDelay*"
"""Tests that saturate two cores and allow 150 ms of delay. Another test's processes would add to that delay."""


def build() -> tuple[Path, Path]:
    """Returns the compiled tests and the directory of their sources."""
    binary = golang.etcd_root().with_name("e2e.test")
    sources = golang.gopath() / "src/go.etcd.io/etcd/tests/e2e"
    if not binary.exists():
        print("compiling etcd's tests", flush=True)
        # Debian disables most tests for its own package builds, and turns one failure into a skip.
        for path in sources.glob("*_test.go"):
            text = re.sub(r't\.Skip\("Debian-disabled.*', "", path.read_text())
            path.write_text(text.replace('t.Skip("Debian-Local', 't.Fatal("Debian-Local'))
        golang.run_go(sources, "test", "-c", "-vet=off", "-gcflags=all=-N -l", "-o", binary)
    return binary, sources


def naming_other_addresses(sources: Path) -> set[str]:
    """The functions whose source contains the URL of a host other than this one."""
    functions = (body for path in sources.glob("*.go") for body in path.read_text().split("\nfunc ")[1:])
    return {body.partition("(")[0] for body in functions if OTHER_ADDRESS.search(body)}


def exclusion(test: str) -> str:
    """Why a test is left out. Empty if it runs."""
    return next((why for why, names in EXCLUDED.items() if any(fnmatchcase(test, name) for name in names)), "")


def install_binaries(directory: Path, real_etcd: bool) -> None:
    programs = etcd_programs().resolve()
    for name in ("etcdctl", "etcdutl", *(["etcd"] if real_etcd else [])):
        (directory / name).symlink_to(programs / name)
    if not real_etcd:
        shim = Path(__file__).with_name("etcd_shim.py")
        command = [sys.executable, "-S", shim, Path(sys.executable).with_name("raftkv"), programs / "etcd"]
        (directory / "etcd").write_text(f'#!/bin/sh\nexec {shlex.join(map(str, command))} "$@"\n')
        (directory / "etcd").chmod(0o755)


def run_test(test: str, binary: Path, sources: Path, binaries: Path) -> str:
    """Returns PASS, SKIP or FAIL. The output is kept in `LOGS`."""
    started, log = time.monotonic(), LOGS / f"{test}.log"
    with tempfile.TemporaryDirectory(prefix="e2e-") as scratch, log.open("w") as output:
        directory = Path(scratch, "tests", "e2e")
        directory.mkdir(parents=True)
        directory.with_name("fixtures").symlink_to(sources.with_name("fixtures"))
        flags = [f"-test.run=^{test}$", "-test.v", f"-test.timeout={TEST_TIMEOUT_SECONDS}s", f"-bin-dir={binaries}"]
        command = [*ISOLATED, "sh", "-c", 'ip link set lo up && "$@"', "sh", binary, *flags]
        environment = os.environ | {"TMPDIR": scratch, "EXPECT_DEBUG": "1"} | durability_variables(directory)
        subprocess.run(command, cwd=directory, env=environment, stdout=output, stderr=output, check=False)
    found = re.search(rf"^--- (PASS|SKIP): {test} ", log.read_text(errors="replace"), re.MULTILINE)
    result = found[1] if found else "FAIL"
    print(f"{result} {test} ({time.monotonic() - started:.0f} s)", flush=True)
    return result


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", metavar="PATTERN,...", help="run these tests, even if they are excluded")
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--etcd", action="store_true", help="test the real etcd, for comparison")
    options = parser.parse_args()
    try:
        binary, sources = build()
        etcd_programs()
    except debian.PackageUnavailable as error:
        print(f"etcd's tests cannot run here: {error}", file=sys.stderr)
        return EXIT_UNAVAILABLE
    listed = subprocess.run([binary, "-test.list=."], cwd=sources, capture_output=True, text=True, check=True).stdout
    tests, foreign = re.findall(r"^Test\w+$", listed, re.MULTILINE), naming_other_addresses(sources)
    if helpers := foreign - set(tests):
        sys.exit(f"{', '.join(helpers)} names another host: exclude the tests that call it before running this suite")
    reasons = {test: "names another host" if test in foreign else exclusion(test) for test in tests}
    if options.only:
        patterns = options.only.split(",")
        chosen = [test for test in tests if test not in foreign and any(fnmatchcase(test, one) for one in patterns)]
    else:
        chosen = [test for test in tests if not reasons[test]]
    LOGS.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="e2e-bin-") as binaries, ThreadPoolExecutor(options.jobs) as pool:
        install_binaries(Path(binaries), options.etcd)
        run = partial(run_test, binary=binary, sources=sources, binaries=Path(binaries))
        alone = [test for test in chosen if fnmatchcase(test, RUN_ALONE)]
        results = Counter(pool.map(run, (test for test in chosen if test not in alone)))
        results.update(map(run, alone))
    print(f"\n{results['PASS']} passed, {results['FAIL']} failed, {results['SKIP']} skipped themselves; logs: {LOGS}")
    for reason, count in Counter(why for why in reasons.values() if why and not options.only).items():
        print(f"{count:4} left out: {reason}")
    return int(bool(results["FAIL"]) or not results["PASS"])


if __name__ == "__main__":
    sys.exit(main())
