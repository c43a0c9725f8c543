"""The files that ``tools/generate.py`` derives from ``deploy/`` are up to date."""

from __future__ import annotations

import pytest

from tools import generate


@pytest.mark.slow
def test_generated_files_match_their_sources() -> None:
    files = generate.generated()
    stale = [str(path.relative_to(generate.ROOT)) for path, content in files.items() if path.read_text() != content]
    assert not stale, "edit the source that tools/generate.py names, and run `make generate`"
