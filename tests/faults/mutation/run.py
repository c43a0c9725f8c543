"""Runs mutmut on the guards of one source file, or on all guards in `guards/`.

A mutant can delete or overwrite any file that its process may write. Each file's run therefore happens in a disposable
copy inside bubblewrap, as an unprivileged user, with a read-only host and without a network.

The lists in `guards/` have one table for each source file:

- `tests`: the tests that must notice a disabled guard. They must call it in their own process.
- `functions`: the guards of a file that also has other code. If unset, every function is mutated. A property or a
  context manager is mutated only if it is listed.
- `harmless`: each surviving mutant, with the reason why it needs no test.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections import Counter
from pathlib import Path

from tools import EXIT_UNAVAILABLE, ROOT

GUARDS = {
    file: guard
    for path in sorted(Path(__file__).with_name("guards").glob("*.toml"))
    for file, guard in tomllib.loads(path.read_text()).items()
}
MAX_SECONDS_PER_FILE = 1800
UNPRIVILEGED_ID = 65534
PACKAGES = ("node/raftkv_node", "operator/raftkv_operator")
SUPPORT = ("tests", "tools", "benchmarks", "deploy", "charts", "client")
PYTEST_OPTIONS = ("--assert=plain", "--disable-plugin-autoload", "-p_hypothesis_pytestplugin", "-pno:cacheprovider")
"""pytest starts once for each mutant. By default it would search for plugins, and recompile all of Hypothesis."""


def _copy(into: Path, module: str, tests: list[str]) -> None:
    """Fills `mutants/`, where mutmut runs the tests. Only `module` stays outside, as the source of the mutants.

    The packages are at the top level, because mutmut derives a module's name from its path.
    """
    ignore = shutil.ignore_patterns("target", "__pycache__")
    for name in (*PACKAGES, *SUPPORT):
        shutil.copytree(ROOT / name, into / "mutants" / Path(name).name, ignore=ignore, copy_function=shutil.copy)
    (into / module).parent.mkdir(parents=True)
    (into / "mutants" / module).rename(into / module)
    settings = {
        "source_paths": [module],
        "pytest_add_cli_args": PYTEST_OPTIONS,
        "pytest_add_cli_args_test_selection": tests,
        "use_git_change_detection": False,
    }
    table = "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())
    (into / "pyproject.toml").write_text(f"{(ROOT / 'pyproject.toml').read_text()}\n[tool.mutmut]\n{table}")


def mutate(file: str, tests: list[str], functions: list[str]) -> list[tuple[str, str]]:
    """Returns the description and the outcome of each mutant."""
    module = file.partition("/")[2]
    with tempfile.TemporaryDirectory(dir="/var/tmp") as scratch:
        copy, temporary = Path(scratch, "copy"), Path(scratch, "tmp")
        _copy(copy, module, tests)
        temporary.mkdir()
        user = {}
        if os.geteuid() == 0:
            subprocess.run(["chown", "-R", str(UNPRIVILEGED_ID), scratch], check=True)
            user = {"user": UNPRIVILEGED_ID, "group": UNPRIVILEGED_ID, "extra_groups": []}
        sandbox = ["bwrap", "--unshare-all", "--die-with-parent", "--new-session", "--ro-bind", "/", "/"]
        sandbox += ["--dev", "/dev", "--proc", "/proc", "--tmpfs", "/run", "--bind", scratch, scratch]
        environment = {"PATH": os.environ["PATH"], "HOME": scratch, "TMPDIR": str(temporary)}
        command = [sys.executable, "-P", str(Path(__file__).with_name("mutants.py")), module, *functions]
        done = subprocess.run(
            [*sandbox, *command],
            cwd=copy,
            env=environment | {"PYTHONPATH": str(ROOT / "build" / "mutmut")},
            capture_output=True,
            text=True,
            timeout=MAX_SECONDS_PER_FILE,
            check=False,
            **user,
        )
        if done.returncode:
            sys.exit(f"{file}: mutmut failed:\n{done.stdout[-3000:]}{done.stderr[-3000:]}")
        return json.loads((copy / "outcomes.json").read_text())


def check(file: str, tests: list[str]) -> bool:
    """Prints the unexplained survivors and the outdated explanations. Returns whether there are none."""
    guard = GUARDS.get(file, {})
    outcomes, harmless = mutate(file, tests or guard["tests"], guard.get("functions", [])), guard.get("harmless", {})
    survivors = [mutant for mutant, outcome in outcomes if outcome not in ("killed", "timeout")]
    # Two conditions of a function can have the same text. A reason excuses only one of them.
    problems = [f"survived: {mutant}" for mutant in Counter(survivors) - Counter(harmless.keys())]
    problems += [f"listed as harmless, but did not survive: {mutant}" for mutant in harmless if mutant not in survivors]
    mutated = {mutant.partition(":")[0] for mutant, _ in outcomes}
    problems += [f"listed, but has no mutants: {name}" for name in guard.get("functions", []) if name not in mutated]
    timeouts = sum(outcome == "timeout" for _, outcome in outcomes)
    print(f"{file}: {len(outcomes)} mutants, {timeouts} timed out, {len(survivors)} survived", flush=True)
    for problem in problems:
        print(f"  {problem}", flush=True)
    return bool(outcomes) and not problems


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", nargs="*", default=list(GUARDS), help="paths from the repository's root")
    parser.add_argument("--tests", nargs="+", default=[], help="the tests to run, instead of those in guards/")
    options = parser.parse_args()
    for file in options.files:
        if not file.startswith(PACKAGES) or not (ROOT / file).is_file():
            parser.error(f"{file} is not a file under {' or '.join(PACKAGES)}")
        if file not in GUARDS and not options.tests:
            parser.error(f"{file} is not in tests/faults/mutation/guards/. Add it, or set TESTS='PATH ...'")
    if not shutil.which("bwrap"):
        print("bwrap was not found. Install the package bubblewrap.", file=sys.stderr)
        return EXIT_UNAVAILABLE
    results = [check(file, options.tests) for file in options.files]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
