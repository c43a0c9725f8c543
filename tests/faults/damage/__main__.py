"""`make damage`: injects seeded faults into the files of single members and of three-member clusters."""

import argparse
import shutil
import sys
import tempfile
import traceback
from collections import Counter
from pathlib import Path

from tests.faults.damage.campaign import run_cluster
from tests.faults.damage.single_member import run_single

FAULTS_PER_CLUSTER = 50


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--faults", type=int, default=2000)
    parser.add_argument("--seed", type=int, default=0, help="seed of the first cluster")
    parser.add_argument("--members", type=int, choices=(1, 3), help="default: every third cluster has one member")
    arguments = parser.parse_args()
    seed, counts = arguments.seed, Counter[str]()
    while (left := arguments.faults - counts["faults"]) > 0:
        root = Path(tempfile.mkdtemp(prefix="raftkv-damage-"))
        try:
            run = run_single if (arguments.members or (3, 3, 1)[seed % 3]) == 1 else run_cluster
            run(root, seed, min(left, FAULTS_PER_CLUSTER), counts)
            shutil.rmtree(root)
        except Exception:
            traceback.print_exc(limit=-3)
            counts.update(("faults", "violations"))
        print(f"seed {seed}: {counts['faults']} faults, {counts['violations']} violations", flush=True)
        seed += 1
    print("\n".join(f"{count:6} {name}" for name, count in sorted(counts.items())))
    return int(counts["violations"] > 0)


sys.exit(main())
