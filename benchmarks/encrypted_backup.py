"""Measures how much longer `raftkv snapshot save` takes with encryption.

    python -m benchmarks.encrypted_backup [--megabytes 1000] [--rounds 3] [--folder /var/tmp]

One member holds values of 3 KiB, and the variants alternate. The results are medians. The target is at most 1.3 times
the duration without encryption.
"""

from __future__ import annotations

import argparse
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from pyrage import x25519

from benchmarks.clusters import RaftKVCluster, interrupt_on_sigterm
from benchmarks.snapshot_restore import RAFTKV, make, run
from benchmarks.snapshot_save import restore

VALUE_BYTES = 3 << 10


def measure(directory: Path, endpoint: str, flags: list[str], rounds: int) -> str:
    """Returns one row of the table."""
    file, key = directory / "saved.db", directory / "key"
    key.write_text(str(x25519.Identity.generate()))
    results = []
    for encryption in ([], [f"--encryption-key-file={key}"]) * rounds:
        file.unlink(missing_ok=True)
        results.append(run(RAFTKV, "snapshot", "save", file, "--endpoints", endpoint, *flags, *encryption))
    plain, encrypted = ([median(column) for column in zip(*results[first::2], strict=True)] for first in (0, 1))
    cells = " | ".join("{:.1f} s, {:.1f} s of CPU, {:.0f} MiB".format(*figures) for figures in (plain, encrypted))
    return f"| {' '.join(flags)} | {file.stat().st_size / 1e6:.0f} MB | {cells} | {encrypted[0] / plain[0]:.2f} |"


def main() -> None:
    """Runs the benchmark and prints a Markdown table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--folder", type=Path, default=Path("/var/tmp"))
    chosen = parser.parse_args()
    interrupt_on_sigterm()
    with TemporaryDirectory(dir=chosen.folder) as name:
        directory = Path(name)
        make(directory / "saved.db", chosen.megabytes * 1_000_000 // VALUE_BYTES, VALUE_BYTES)
        cluster = RaftKVCluster(1, directory, extra=("--quota-backend-bytes", str(8 << 30)))
        restore(cluster, directory / "saved.db", RAFTKV)
        with cluster:
            print("| flags | size | plaintext | encrypted | ratio |\n| --- | ---: | ---: | ---: | ---: |")
            for flags in ([], ["--verify"]):
                print(measure(directory, cluster.leader().endpoint, flags, chosen.rounds), flush=True)


if __name__ == "__main__":
    main()
