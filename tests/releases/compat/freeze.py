"""Saves a release's data files and public interface for the tests of later releases: `make freeze-release`.

Run it once per release, at release time, with the interpreter of that release's installation.
"""

from __future__ import annotations

import sys
from pathlib import Path

from raftkv_node import __version__

from tests.releases.compat import frozen_backups, frozen_data, public_surface

HERE = Path(__file__).parent


def main() -> None:
    data, shown = HERE / "data" / __version__, HERE / "surface" / f"{__version__}.json"
    if data.exists() and shown.exists():
        sys.exit(f"{__version__} is frozen: that is done once for each release")
    if not data.exists():
        frozen_data.freeze(data)
    frozen_backups.freeze(frozen_backups.BACKUPS / f"{__version__}.tar.xz")
    found = {public_surface.DELIBERATE_CHANGES: {}, **public_surface.surface()}
    for previous in public_surface.SURFACES.iterdir():
        previous.unlink()
    shown.write_text(public_surface.to_json(found))
    print(f"{__version__}: {data}, {shown}")


if __name__ == "__main__":
    main()
