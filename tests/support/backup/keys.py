"""age keys for tests."""

from pathlib import Path

from pyrage import x25519
from raftkv_node.backup.keys import KeyFile


def new_key() -> str:
    return str(x25519.Identity.generate())


def key_file(path: Path, *keys: str) -> KeyFile:
    """Writes the keys to a file."""
    path.write_text("".join(f"{key}\n" for key in keys))
    return KeyFile(str(path))
