"""Saves a release's data files and public interface for the tests of later releases: `make freeze-release`.

Run it once per release, at release time, with the interpreter of that release's installation.
"""

from __future__ import annotations

import sys
from pathlib import Path

from raftkv_node import __version__
from raftkv_operator.api.reasons import all_names

from tests.releases.compat import frozen_backups, frozen_data, public_surface

HERE = Path(__file__).parent


def main() -> None:
    data, shown = HERE / "data" / __version__, HERE / "surface" / f"{__version__}.json"
    if data.exists() and shown.exists():
        sys.exit(f"{__version__} is frozen: that is done once for each release")
    if not data.exists():
        frozen_data.freeze(data)
    frozen_backups.freeze(frozen_backups.BACKUPS / f"{__version__}.tar.xz")
    found = public_surface.surface()
    found["Python name"] = {
        name: what for name, what in found["Python name"].items() if public_surface.is_documented(name)
    }
    found["condition or Event reason"] = {name: {} for name in all_names()}
    shown.parent.mkdir(exist_ok=True)
    shown.write_text(public_surface.to_json(found))
    print(f"{__version__}: {data}, {shown}")


if __name__ == "__main__":
    main()
