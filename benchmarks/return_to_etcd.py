"""Measures the write downtime of a migration from RaftKV to etcd.

    python -m benchmarks.return_to_etcd [--keys 1000000] [--size 256] [--folder /var/tmp]

The result is the time from just before the last snapshot until etcd serves its data, all on one host. It excludes
copying the file between hosts.
"""

from __future__ import annotations

import argparse
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.snapshot_restore import make
from tests.moves.harness import etcd_from
from tests.support.server.processes import RAFTKV, NodeProcess, cluster


def main() -> None:
    """Runs the benchmark and prints the result."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--size", type=int, default=256, help="value size in bytes")
    parser.add_argument("--folder", type=Path, default=Path("/var/tmp"))
    chosen = parser.parse_args()
    with TemporaryDirectory(dir=chosen.folder) as made:
        file = Path(made) / "snapshot.db"
        make(file, chosen.keys, chosen.size)

        class Restored(NodeProcess):
            def start(self) -> None:
                first = ("--name", self.name, "--initial-cluster", f"{self.name}={self.peer_url}")
                where = ("--initial-advertise-peer-urls", self.peer_url, "--data-dir", str(self.data_dir))
                subprocess.run([RAFTKV, "snapshot", "restore", str(file), *first, *where], check=True)
                super().start()

        with cluster(Path(made), 1, "disk", (), Restored) as here, etcd_from(here, Path(made)):
            print(f"{chosen.keys} keys, values of {chosen.size} bytes")


if __name__ == "__main__":
    main()
