"""Prepares the manual for Zensical, the site generator that `make docs` runs.

The pages are written for GitHub. This module copies them, and every file that they link to, to `build/docs/source` with
the repository's layout, so that relative links need no change. It adapts their lists to Python-Markdown. It also writes
the site's configuration, whose navigation comes from the tables of pages in the two indexes. A page that neither lists
is added automatically.
"""

from __future__ import annotations

import posixpath
import re
import shutil
from pathlib import Path
from typing import Any

import yaml
from markdown_it import MarkdownIt

ROOT = Path(__file__).parents[1]
_LIST_INDENT = 4
"""Python-Markdown requires this indentation in a list item. CommonMark requires only the width of the item's marker."""
_LINK = re.compile(r"\]\((?!\w+:)([^)#\s]+)")
_FIELD_PATH = re.compile(r"^\| `(\w+(?:(?:\[\])?\.\w+)+)` \|", re.MULTILINE)
_MANUAL_INDEX = "docs/tasks.md"
_INTERNALS_INDEX = "docs/internals/README.md"

Navigation = list[Any]


def adapt_lists(page: str) -> str:
    """Returns the page with its lists indented and separated as Python-Markdown requires."""
    lines = page.splitlines()
    indents = [0] * len(lines)
    separated: set[int] = set()
    tokens = MarkdownIt().enable("table").parse(page)
    for position, token in enumerate(tokens):
        if token.map is None:
            continue
        first, end = token.map
        if token.type == "list_item_open":
            marker_width = len(token.info + token.markup) + 1
            for number in range(first + 1, end):
                indents[number] += _LIST_INDENT - marker_width
            if end - first > 1 and any(not line.strip() for line in lines[first : end - 1]):
                separated.add(end)  # Otherwise the next item would continue this item's last paragraph.
        elif token.type.endswith("_list_open") and not tokens[position - 1].hidden:  # Tight lists hide paragraphs.
            separated.add(first)
    adapted = []
    for number, line in enumerate(lines):
        if number in separated and number and line.strip() and lines[number - 1].strip():
            adapted.append("")
        adapted.append(" " * indents[number] + line if line else line)
    return "\n".join(adapted) + "\n"


def wrap_field_paths(page: str) -> str:
    """Lets a field path in a table's first column wrap after its dots, which leaves room for the description."""
    return _FIELD_PATH.sub(lambda path: f"| <code>{path[1].replace('.', '.<wbr>')}</code> |", page)


def _linked(root: Path, page: str) -> list[str]:
    targets = _LINK.findall((root / page).read_text())
    return [posixpath.normpath(posixpath.join(posixpath.dirname(page), target)) for target in targets]


def site_files(root: Path) -> set[str]:
    """Returns the pages, and the files and directories that they link to directly or indirectly."""
    found: set[str] = set()
    pending = ["README.md", *(str(page.relative_to(root)) for page in (root / "docs").rglob("*.md"))]
    while pending:
        path = pending.pop()
        if path in found or not (root / path).exists():  # The generator reports a broken link with its location.
            continue
        found.add(path)
        if (root / path).is_dir():
            pending += [str(file.relative_to(root)) for file in (root / path).iterdir() if file.is_file()]
        elif path.endswith(".md"):
            pending += _linked(root, path)
    return found


def navigation(root: Path) -> Navigation:
    """Returns the site's navigation, which lists every page once."""
    unlisted = {path for path in site_files(root) if path.endswith(".md")}
    unlisted -= {"README.md", _MANUAL_INDEX, _INTERNALS_INDEX}

    def take(directory: str) -> list[str]:
        pages = sorted(page for page in unlisted if posixpath.dirname(page) == directory)
        unlisted.difference_update(pages)
        return pages

    def sections(index: str) -> dict[str, Navigation]:
        found: dict[str, Navigation] = {}
        table = (root / index).read_text().partition("\n## All pages\n")[2]
        for topic, cell in re.findall(r"^\| (\w[^|]*) \| (\[.*) \|$", table, flags=re.MULTILINE):
            entries = found[topic] = []
            for text, link in re.findall(r"\[([^]]+)\]\(([^)#]+)\)", cell):
                title = (text[0].upper() + text[1:]).replace("`", "")
                target = posixpath.normpath(posixpath.join(posixpath.dirname(index), link))
                directory = target.removesuffix("/README.md")
                if directory.startswith("docs/") and (root / directory).is_dir():
                    entries.append({title: sorted(take(directory), key=lambda page: page != target)})
                elif target in unlisted:
                    unlisted.remove(target)
                    entries.append({title: target})
        return found

    manual = sections(_MANUAL_INDEX)
    internals = [{topic: entries} for topic, entries in sections(_INTERNALS_INDEX).items()]
    manual.setdefault("Reference", []).extend(take("docs/reference"))
    manual["Internals"] = [_INTERNALS_INDEX, *internals, *take("docs/internals")]
    manual["More"] = sorted(unlisted)
    tabs = [{topic: entries} for topic, entries in manual.items() if entries]
    return [{"Overview": "README.md"}, {"Tasks": _MANUAL_INDEX}, *tabs]


def _link_directories(root: Path, page: str, text: str) -> str:
    """Points each link to a directory at the directory's first file, because a site has no directory listings."""

    def replace(link: re.Match[str]) -> str:
        target = (root / page).parent / link[1]
        if not target.is_dir():
            return link[0]
        first = min(file.name for file in target.iterdir() if file.is_file())
        return f"]({posixpath.join(link[1], first)}"

    return _LINK.sub(replace, text)


def prepare(root: Path, output: Path) -> None:
    """Writes the generator's input: the directory `source` and the configuration `mkdocs.yml` in ``output``."""
    source = output / "source"
    shutil.rmtree(source, ignore_errors=True)
    for path in sorted(site_files(root)):
        (source / path).parent.mkdir(parents=True, exist_ok=True)
        if path.endswith(".md"):
            page = _link_directories(root, path, (root / path).read_text())
            (source / path).write_text(wrap_field_paths(adapt_lists(page)))
        elif (root / path).is_file():
            shutil.copyfile(root / path, source / path)
    theme = Path(__file__).with_name("docs_theme")
    shutil.copyfile(theme / "site.css", source / "site.css")
    configuration = (theme / "mkdocs.yml").read_text() + yaml.safe_dump({"nav": navigation(root)})
    (output / "mkdocs.yml").write_text(configuration)


if __name__ == "__main__":
    prepare(ROOT, ROOT / "build" / "docs")
