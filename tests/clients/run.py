"""Other people's clients run their own tests, unchanged, against a real etcd and against RaftKV: ``make clients``.

    python -m tests.clients.run [--only NAME,...]

Each suite has a network of its own, in which the ports that it wants are free. ``patroni`` is no suite: PostgreSQL
fails over on RaftKV. Exit code 1: a test passes on etcd only, and ``known_failures.py`` has no reason for it; or
Patroni did not do as it should. 77: this machine cannot run what was asked for, and the last line says why.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
import tempfile
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

from tests.clients import patroni_members
from tests.clients.known_failures import KNOWN
from tests.clients.suites import SUITES, Suite
from tools.debian import PackageUnavailable, unpacked

OWN_NETWORK = (
    *("unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"),
    *("sh", "-c", 'ip link set lo up && mount -t tmpfs none /dev/shm && "$@"; exit $?', "sh"),
)
"""With its own list of processes, since a suite stops members that it looks for by name. What it leaves behind ends,
and the shell reaps it; what it leaves in shared memory goes, too."""
PATRONI = "patroni"
SECONDS = 1200
CANNOT = 77
SERVERS = ("etcd", "raftkv")
_WORDS = 200


@dataclass
class Results:
    """How a suite's tests ended on one server: name to "passed", "skipped", or what went wrong."""

    tests: dict[str, str] = field(default_factory=dict)

    @property
    def passed(self) -> set[str]:
        return {name for name, how in self.tests.items() if how == "passed"}

    @staticmethod
    def read(path: Path) -> Results:
        """From pytest's report, or from what Rust's tests print."""
        text = path.read_text(errors="replace") if path.exists() else ""
        if text.startswith("<?xml"):
            return Results(_reported(ElementTree.fromstring(text)))
        ended = re.findall(r"^test (\S+) \.\.\. (ok|FAILED|ignored)", text, re.MULTILINE)
        words = {"ok": "passed", "ignored": "skipped"}
        return Results({name: words.get(how) or _panic(text, name) for name, how in ended})


def _panic(text: str, name: str) -> str:
    """What a test of Rust's said of its failure."""
    told = re.search(rf"^---- {name} stdout ----\n+((?:.+\n)+)", text, re.MULTILINE)
    return " ".join(told[1].split())[:_WORDS] if told else "failed"


def _reported(report: ElementTree.Element) -> dict[str, str]:
    tests: dict[str, str] = {}
    for case in report.iter("testcase"):
        name = f"{case.get('classname')}::{case.get('name')}"
        wrong = [found for kind in ("failure", "error") if (found := case.find(kind)) is not None]
        if wrong:
            tests[name] = " ".join((wrong[0].get("message") or "failed").split())[:_WORDS]
        else:
            tests.setdefault(name, "passed" if case.find("skipped") is None else "skipped")
    return tests


def inside(module: str, *arguments: str) -> int:
    """Runs a module of this package in its own network namespace, and returns the exit code."""
    command = [*OWN_NETWORK, sys.executable, "-m", f"tests.clients.{module}", *arguments]
    return subprocess.run(command, timeout=SECONDS, check=False).returncode


def tried(suite: Suite, server: str) -> Results:
    """One suite on one server; a suite that ends without a result shows the end of its output."""
    with tempfile.TemporaryDirectory(prefix="raftkv-clients-") as folder:
        inside("run_suite", suite.name, server, folder)
        results = Results.read(Path(folder) / "results")
        if not results.tests:
            output = Path(folder) / "output"
            print(output.read_text(errors="replace")[-3000:] if output.exists() else "its server did not come up")
        return results


def compared(suite: Suite) -> list[str]:
    """Prints the suite's line, and each test that passes on etcd only; those without a known reason are returned."""
    on = {server: tried(suite, server) for server in SERVERS}
    every = on["etcd"].tests | on["raftkv"].tests
    figures = [len(every), *(len(on[server].passed) for server in SERVERS)]
    print(f"| {suite.name} {suite.version} | " + " | ".join(map(str, figures)) + " |", flush=True)
    unexplained = [] if on["etcd"].passed else [f"{suite.name}: nothing passes on etcd"]
    for name in sorted(on["etcd"].passed - on["raftkv"].passed):
        reason = KNOWN.get((suite.name, name))
        how = on["raftkv"].tests.get(name, "did not run")
        print(f"    on etcd only: {name}: {reason or how}")
        if reason is None:
            unexplained.append(f"{suite.name}: {name}")
    both_fail = Counter(how for how in on["etcd"].tests.values() if how not in ("passed", "skipped"))
    for how, count in both_fail.items():
        print(f"    on etcd {count} end so: {how}")
    return unexplained


def failed_over(how: str) -> list[str]:
    """Patroni on RaftKV, "open" or "secure"; what went wrong."""
    print(f"Patroni with two PostgreSQLs, {how}:", flush=True)
    with tempfile.TemporaryDirectory(prefix="raftkv-patroni-") as folder:
        Path(folder).chmod(0o755)  # PostgreSQL runs as another user
        return [f"patroni, {how}"] if inside("patroni_failover", folder, how) else []


def missing(chosen: list[str]) -> str | None:
    """Makes ready what was asked for, or says what this machine lacks."""
    if subprocess.run([*OWN_NETWORK, "true"], capture_output=True, check=False).returncode:
        return "this user may not make a network of its own (unshare)"
    try:
        unpacked(("etcd-server", "etcd-client"))
    except PackageUnavailable as error:
        return f"there is no etcd: {error}"
    for suite in SUITES:
        if suite.name in chosen:
            suite.prepare()
    return patroni_members.prepare() if PATRONI in chosen else None


def main() -> int:
    every = [*(suite.name for suite in SUITES), PATRONI]
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--only", default="", help=f"some of {', '.join(every)}, separated by commas")
    chosen = [name for name in parser.parse_args().only.split(",") if name] or every
    if unknown := set(chosen) - set(every):
        parser.error(f"there is no {', '.join(unknown)}, only {', '.join(every)}")
    if lack := missing(chosen):
        print(f"clients: skipped, {lack}")
        return CANNOT
    suites = [suite for suite in SUITES if suite.name in chosen]
    if suites:
        print("| suite | tests | passed on etcd | passed on RaftKV |\n| --- | --- | --- | --- |", flush=True)
    wrong = [line for suite in suites for line in compared(suite)]
    if PATRONI in chosen:
        wrong += failed_over("open") + failed_over("secure")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
