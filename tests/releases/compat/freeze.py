"""Saves a release's data, resources and public interface for the tests of later releases: `make freeze-release`.

Run it once per release, at release time, with the interpreter of that release's installation.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
from pathlib import Path

from raftkv_node import __version__

from tests.deployment.e2e.kube import playground
from tests.releases.compat import frozen_backups, frozen_cluster, frozen_data, frozen_resources, public_surface

HERE = Path(__file__).parent


def main() -> None:
    data, shown = HERE / "data" / __version__, public_surface.SURFACES / f"{__version__}.json"
    if shown.exists():  # It is written last.
        sys.exit(f"{__version__} is already frozen")
    shutil.rmtree(data, ignore_errors=True)
    with tempfile.TemporaryDirectory() as state, playground(Path(state)) as kubectl:
        spec = {**frozen_resources.SPEC, "version": __version__}
        frozen_resources.freeze(frozen_resources.RESOURCES / f"{__version__}.json.xz", kubectl, spec)
    frozen_data.freeze(data)
    frozen_cluster.freeze(frozen_cluster.CLUSTERS / f"{__version__}.tar.xz")
    frozen_backups.freeze(frozen_backups.BACKUPS / f"{__version__}.tar.xz")
    found = {public_surface.DELIBERATE_CHANGES: {}, **public_surface.surface()}
    for previous in public_surface.SURFACES.iterdir():
        previous.unlink()
    shown.write_text(public_surface.to_json(found))
    print(f"{__version__}: frozen in {HERE}")


if __name__ == "__main__":
    main()
