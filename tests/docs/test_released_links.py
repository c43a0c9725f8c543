"""Links into the manual in the previous release's code, charts and alerts still resolve.

Installed alert rules, messages and help texts cannot be updated. A renamed heading that they link to therefore
keeps its old anchor, as `<a id="old-anchor"></a>` above it.
"""

from __future__ import annotations

import subprocess

import pytest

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


@pytest.mark.slow
def test_the_runbook_links_and_other_anchors_in_released_code_and_manifests_resolve() -> None:
    links = {
        link
        for _, link in _released(
            r"docs/[a-z0-9/-]+\.md(#[a-z0-9_-]+)?", "node", "operator", "playground", "client", "charts", "deploy"
        )
    }
    assert "docs/alerts.md#raftkvnoleader" in links
    assert _broken(links) == []
