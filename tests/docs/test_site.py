"""The input that `make docs` prepares for the site generator."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.manual import PAGES, ROOT, page_name
from tools.docs_site import adapt_lists, navigation, prepare, wrap_field_paths


def _pages(entry: Any) -> Iterator[str]:
    if isinstance(entry, str):
        yield entry
    else:
        for child in entry.values() if isinstance(entry, dict) else entry:
            yield from _pages(child)


def test_the_navigation_lists_every_page_once() -> None:
    listed = list(_pages(navigation(ROOT)))
    assert len(listed) == len(set(listed))
    assert {page_name(page) for page in PAGES} <= set(listed)


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    files = {
        "README.md": "# Overview\n",
        "docs/tasks.md": "\n## All pages\n\n| Learn | [start](start.md) |\n",
        "docs/internals/README.md": "\n## All pages\n\n| Design | [raft](raft.md) |\n",
        "docs/internals/raft.md": "# Raft\n",
        "docs/internals/new.md": "# New\n",
        "docs/start.md": "# Start\n\n[Samples](../deploy)\n",
        "docs/new.md": "# New\n",
        "docs/reference/new.md": "# New\n",
        "deploy/sample.yaml": "{}\n",
        "unlinked.txt": "",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


def test_a_page_that_no_index_lists_is_added_to_the_navigation(repository: Path) -> None:
    assert navigation(repository) == [
        {"Overview": "README.md"},
        {"Tasks": "docs/tasks.md"},
        {"Learn": [{"Start": "docs/start.md"}]},
        {"Reference": ["docs/reference/new.md"]},
        {
            "Internals": [
                "docs/internals/README.md",
                {"Design": [{"Raft": "docs/internals/raft.md"}]},
                "docs/internals/new.md",
            ]
        },
        {"More": ["docs/new.md"]},
    ]


def test_only_linked_files_are_copied_and_a_link_to_a_directory_leads_to_a_file(repository: Path) -> None:
    prepare(repository, repository / "build")
    source = repository / "build" / "source"
    assert "(../deploy/sample.yaml)" in (source / "docs/start.md").read_text()
    assert (source / "deploy/sample.yaml").exists()
    assert not (source / "unlinked.txt").exists()


def test_the_contents_of_list_items_are_indented_by_four_spaces() -> None:
    page = "Steps:\n1. Run:\n\n   ```\n   ls\n   ```\n2. Check\n   - one\n     line\n"
    assert adapt_lists(page) == "Steps:\n\n1. Run:\n\n    ```\n    ls\n    ```\n\n2. Check\n\n    - one\n        line\n"


def test_only_a_field_path_in_the_first_column_gets_line_breaks() -> None:
    row = "| `auth.users[].name` | `a.b` |"
    assert wrap_field_paths(row) == "| <code>auth.<wbr>users[].<wbr>name</code> | `a.b` |"
