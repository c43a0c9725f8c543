"""From a cluster of RaftKV to an etcd: for how long nobody can write.

    python benchmarks/return_to_etcd.py [--keys 1000000] [--size 256] [--folder /var/tmp]

Told are the seconds from before the last snapshot until etcd serves on it, all on one host. Copying the
file comes on top.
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
    """Print it."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--size", type=int, default=256, help="bytes of a value")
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
