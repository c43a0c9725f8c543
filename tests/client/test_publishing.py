"""The release workflow publishes the client to PyPI only once a maintainer has enabled that."""

import re
import shutil
import subprocess

import yaml

from tests.support.manual import PAGES, ROOT, page_name

ENABLED = "vars.PUBLISH_CLIENT_TO_PYPI == 'true'"


def jobs():
    return yaml.safe_load((ROOT / ".github/workflows/release.yaml").read_text())["jobs"]


def test_only_the_optional_last_job_may_publish_and_a_notice_replaces_it():
    others = jobs()
    publish = others.pop("pypi")
    assert publish["if"] == ENABLED and publish["permissions"] == {"id-token": "write"}
    assert not any(
        "pypi" in job.get("needs", "") or "id-token" in job.get("permissions", {}) for job in others.values()
    )
    (notice,) = (step for step in others["release"]["steps"] if step.get("if") == ENABLED.replace("==", "!="))
    assert subprocess.check_output(["bash", "-ec", notice["run"]], text=True).startswith("::notice")


def test_the_published_description_has_no_relative_link(tmp_path):
    (tmp_path / "client").mkdir()
    readme = tmp_path / "client" / "README.md"
    shutil.copy(ROOT / "client" / "README.md", readme)
    (step,) = (step for step in jobs()["release"]["steps"] if "client/README.md" in step.get("run", ""))
    variables = "GITHUB_SERVER_URL=https://example.com GITHUB_REPOSITORY=owner/raftkv GITHUB_REF_NAME=v1\n"
    subprocess.run(["bash", "-ec", variables + step["run"]], cwd=tmp_path, check=True)
    links = re.findall(r"\]\(([^#][^)]*)\)", readme.read_text())
    assert links and all(link.startswith("https://example.com/owner/raftkv/blob/v1/") for link in links)


def test_no_page_installs_a_package_of_ours_by_name():
    """Anyone could register such a name on PyPI before the first release."""
    by_name = re.compile(
        r"(pipx? install|uv add|uv tool install|poetry add)( -\S+)* ['\"]?(kubectl-)?raftkv[\w-]*(?![\w.*-])"
    )
    assert [page_name(page) for page in PAGES if page.exists() and by_name.search(page.read_text())] == []
