"""Stores the cluster's feature level next to the log (L6). A release must support that level to start here.

The level is recorded before any data is written in a format of that level, and is read before any other file. A release
that does not support the level can still read this file, and reports which release to start instead. The level has a
separate file, which is only ever written next to a manifest, because release 0.1.0 ignores it there.
"""

from __future__ import annotations

from pathlib import Path

import raftkv_node
from raftkv_node.adr.errors import REPLACE, Newer, Refusal, Refused
from raftkv_node.adr.files import Files, check_format, read_document, write_document
from raftkv_node.adr.manifest import MANIFEST_FILE
from raftkv_node.releases import FEATURE_LEVEL, FIRST_RELEASE

LEVEL_FILE = "feature-level"
LEVEL_FORMAT = 1


def write_feature_level(files: Files, data_dir: Path, level: int) -> None:
    """Durably records the feature level in `data_dir`. Raises OSError if the file cannot be written."""
    assert 0 < level <= FEATURE_LEVEL, "this release must support the feature level (L2)"
    # Release 0.1.0 treats this file without a manifest as a lost log. The manifest may have been deleted (D32).
    (data_dir / MANIFEST_FILE).stat()
    write_document(
        files,
        data_dir / LEVEL_FILE,
        {
            "format": LEVEL_FORMAT,
            "level": level,
            "release": raftkv_node.__version__,
            "oldest_release": FIRST_RELEASE[level],
        },
    )


def read_feature_level(data_dir: Path) -> int:
    """Returns the feature level recorded in `data_dir`, or 0 if none is recorded.

    Raises `Newer` if this release does not support the level, and `Refused` (corrupt) if the file is damaged.
    """
    path = data_dir / LEVEL_FILE
    try:
        document = read_document(path)
        if document is None:
            return 0
        check_format(path, document, LEVEL_FORMAT)
        level = int(document["level"])
        if level > FEATURE_LEVEL:
            raise Newer(path, f"feature level {level}", str(document["release"]), str(document["oldest_release"]))
        return level
    except (ValueError, KeyError, TypeError) as error:
        raise Refused(
            Refusal.CORRUPT,
            f"{path} is damaged: {error!r}",
            remedy=f"{REPLACE} (its files were left as they are)",
        ) from error
