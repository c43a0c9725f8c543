"""The manual's pages and their anchors."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
_READMES = [
    ROOT / directory / "README.md" for directory in ("", "client", "charts/raftkv-operator", "charts/raftkv-cluster")
]
PAGES = sorted([*(ROOT / "docs").rglob("*.md"), *_READMES, ROOT / "CONTRIBUTING.md"])


def page_name(page: Path) -> str:
    """Returns the path of a page in the repository."""
    return str(page.relative_to(ROOT))


def anchors(page: Path) -> set[str]:
    """Returns the anchors that GitHub derives from a page's headings, and those that renamed headings keep."""
    text = re.sub(r"^ *```.*?^ *```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
    titles = re.findall(r"^#+ (.+)$", text, flags=re.MULTILINE)
    derived = {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}
    return derived | set(re.findall(r'<a id="([^"]+)"></a>', text))


def code_example(page: str, language: str, fragment: str) -> str:
    """Returns the only example in a language on a page that contains `fragment`."""
    examples = re.findall(rf"^```{language}\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
    (found,) = (example for example in examples if fragment in example)
    return found


def python_example(page: str, fragment: str) -> str:
    """Returns the only Python example on a page that contains `fragment`."""
    return code_example(page, "python", fragment)
