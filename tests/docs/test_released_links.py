"""Links into the manual that the previous release contains still resolve.

Installed alert rules, messages, help texts and copies of the manual cannot be updated. A renamed heading therefore
keeps its old anchor, as `<a id="old-anchor"></a>` above it.
"""

from __future__ import annotations

import posixpath
import subprocess

from tests.support.manual import ROOT, anchors
from tools.releases import PREVIOUS, commit_of


def _git(*arguments: str) -> list[str]:
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=True).stdout.splitlines()


def _released(pattern: str, *paths: str) -> list[list[str]]:
    """Returns the file and the text of each match in the previous release."""
    lines = _git(
        "grep", "--no-line-number", "--only-matching", "--extended-regexp", pattern, commit_of(PREVIOUS), "--", *paths
    )
    return [line.split(":", 2)[1:] for line in lines]


def _broken(links: set[str]) -> list[str]:
    def resolves(link: str) -> bool:
        file, _, anchor = link.partition("#")
        return (ROOT / file).exists() and (not anchor or anchor in anchors(ROOT / file))

    return sorted(link for link in links if not resolves(link))


def test_every_released_page_exists() -> None:
    pages = {file for file in _git("ls-tree", "-r", "--name-only", commit_of(PREVIOUS), "docs") if file.endswith(".md")}
    assert "docs/alerts.md" in pages
    assert _broken(pages) == []


def test_the_runbook_links_and_other_anchors_in_released_code_and_manifests_resolve() -> None:
    links = {link for _, link in _released(r"docs/[a-z0-9/-]+\.md#[a-z0-9_-]+", ":!*.md", ":!tests")}
    assert "docs/alerts.md#raftkvnoleader" in links
    assert _broken(links) == []


def test_the_anchors_that_the_released_manual_links_to_resolve() -> None:
    links = set()
    for page, link in _released(r"\]\([^): ]*#[^) ]+\)", "*.md"):
        file, _, anchor = link[2:-1].partition("#")
        target = posixpath.normpath(posixpath.join(posixpath.dirname(page), file)) if file else page
        links.add(f"{target}#{anchor}")
    assert "docs/troubleshoot.md#replace-a-member-by-hand" in links
    assert _broken(links) == []
