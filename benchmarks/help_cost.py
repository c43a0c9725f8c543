"""Measures the CPU time of each help page and of shell completion. Exits with 1 if a command misses the target."""

from __future__ import annotations

import resource
import statistics
import subprocess
import sys
from pathlib import Path

from raftkv_node.cli.completion import PARSERS
from raftkv_operator.kubectl.main import COMMANDS

TARGET_SECONDS = 0.2
RUNS = 3
LINES = (
    *("raftkv --help", "raftkv completion bash", "kubectl_complete-raftkv status --"),
    *(f"raftkv {name} --help" for name in ("node", *PARSERS)),
    *(f"kubectl-raftkv {name} --help" for name in COMMANDS),
)


def cpu_seconds(line: str) -> float:
    """Runs a command of this installation, and returns its user and system time."""
    program, *words = line.split()
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([Path(sys.executable).with_name(program), *words], stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def main() -> int:
    """Prints the median of each command, slowest first."""
    medians = sorted(((statistics.median(map(cpu_seconds, [line] * RUNS)), line) for line in LINES), reverse=True)
    for seconds, line in medians:
        print(f"{seconds:.3f} s  {line}")
    return int(medians[0][0] > TARGET_SECONDS)


if __name__ == "__main__":
    sys.exit(main())
