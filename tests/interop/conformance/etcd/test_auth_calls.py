"""Behaviour with auth enabled: a call-by-call comparison with etcd's responses, and Debian's etcdctl."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.conformance.etcd.auth_calls import answers
from tests.support.server.processes import START_SECONDS, Cluster, cluster
from tools import binaries

pytestmark = pytest.mark.slow

ETCDCTL = binaries.ETCDCTL.find()
RECORDED = Path(__file__).with_name("auth-etcd-3.5.30.txt")
DENIED = "PERMISSION_DENIED etcdserver: permission denied"
REASON = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
DIFFERS = {
    # etcd treated read permission on one key as permission on all following keys (GHSA-xg4h-6gfc-h4m8).
    "both: watch m..": f"ok {REASON}",
    # Any authenticated user may request the status, as in etcd 3.6.12 and later.
    **{f"{user}: status": "ok" for user in ("none", "reader", "writer", "both", "open")},
    # etcd closes such a stream without an error.
    "nobody: observe n": "UNKNOWN etcdserver: user name is empty",
    "void: observe n": "UNAUTHENTICATED etcdserver: invalid auth token",
    **{
        f"{user}: observe n": "UNKNOWN etcdserver: permission denied"
        for user in ("none", "reader", "writer", "both", "open")
    },
    # An invalid token is rejected before the request reaches the lock.
    **{
        f"void: {call} {lock}": "UNAUTHENTICATED etcdserver: invalid auth token"
        for call in ("lock", "unlock", "campaign for", "leader of", "resign")
        for lock in ("a/lock", "n/lock")
    },
    # etcd forgets to give these errors their codes.
    "nobody: hash": "INVALID_ARGUMENT etcdserver: user name is empty",
    "void: hash": "UNAUTHENTICATED etcdserver: invalid auth token",
    **{f"{user}: hash": DENIED for user in ("none", "reader", "writer", "both", "open")},
}


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    with cluster(tmp_path, 3, "adr", ("--bcrypt-cost", "4")) as made:
        yield made


def test_responses_with_auth_enabled_match_those_recorded_from_etcd(three: Cluster) -> None:
    wanted = {}
    for line in RECORDED.read_text().splitlines():
        name = next((one for one in DIFFERS if line.startswith(f"{one}: ")), "")
        wanted[line if not name else f"{name}: {DIFFERS[name]}"] = None
    assert list(answers(three.leader().endpoint)) == list(wanted)


def run(under_test: Cluster, user: str, *arguments: str) -> str:
    """Runs an etcdctl command and returns its output."""
    assert ETCDCTL is not None
    targets = ",".join(one.endpoint for one in under_test.members)
    login = [f"--user={user}"] if user else []
    result = subprocess.run(
        [ETCDCTL, f"--endpoints={targets}", *login, *arguments],
        capture_output=True,
        text=True,
        timeout=START_SECONDS,
        check=False,
    )
    return result.stdout + result.stderr


@pytest.mark.skipif(ETCDCTL is None, reason=binaries.ETCDCTL.skip_reason)
def test_etcdctl_enables_and_disables_auth(three: Cluster) -> None:
    root, ann = "root:secret", "ann:pw"
    assert "root user does not exist" in run(three, "", "auth", "enable")
    assert run(three, "", "user", "add", root) == "User root created\n"
    assert "Authentication Enabled" in run(three, "", "auth", "enable"), "it grants the role itself"
    assert "user name is empty" in run(three, "", "get", "x")
    run(three, root, "user", "add", ann)
    run(three, root, "role", "add", "pets")
    assert (
        run(three, root, "role", "grant-permission", "pets", "readwrite", "pets/", "--prefix") == "Role pets updated\n"
    )
    run(three, root, "user", "grant-role", "ann", "pets")
    assert run(three, ann, "put", "pets/cat", "1") == "OK\n"
    assert run(three, ann, "get", "pets/", "--prefix") == "pets/cat\n1\n"
    assert "permission denied" in run(three, ann, "get", "", "--from-key")
    assert "authentication failed" in run(three, "ann:no", "get", "pets/cat")
    assert run(three, ann, "lock", "pets/lock", "echo", "locked") == "locked\n"
    assert "is healthy" in run(three, ann, "endpoint", "health")
    assert "user name is empty" in run(three, "", "auth", "disable")
    assert run(three, root, "auth", "disable") == "Authentication Disabled\n"
    assert run(three, "", "get", "pets/cat") == "pets/cat\n1\n"


@pytest.mark.skipif(ETCDCTL is None, reason=binaries.ETCDCTL.skip_reason)
def test_the_examples_in_the_auth_guide_work(tmp_path: Path) -> None:
    """Runs the examples verbatim, except for the address."""
    (tmp_path / "token").write_text("TOKEN")
    flags = ("--bcrypt-cost", "4", "--admin-token-file", str(tmp_path / "token"))
    with cluster(tmp_path, 1, "adr", flags) as one:
        page = (Path(__file__).parents[4] / "docs" / "auth.md").read_text()
        page = page.replace("127.0.0.1:2379", one.members[0].endpoint)
        beginning = page.partition("\n## Required permissions")[0]
        blocks = re.findall(r"```console\n(.*?)```", beginning, re.DOTALL)
        *lines, disable = [line[2:] for block in blocks for line in block.splitlines()]
        programs = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
        exported = ""
        for line in lines:
            said = subprocess.run(["bash", "-c", exported + line], capture_output=True, text=True, check=False)
            exported += f"{line}\n" if line.startswith("export ") else ""
            refusal = line.partition("# etcdserver: ")[2]
            assert (said.returncode != 0, refusal in said.stderr) == (bool(refusal), True), (line, said)
        assert len(programs) == 2 and "--user root:SECRET auth disable" in disable
        for program in programs:
            subprocess.run([sys.executable, "-c", program], check=True)
        assert run(one, "root:NEW_PASSWORD", "get", "shop/orders/2") == "shop/orders/2\nnew\n"
        disable = exported + disable.replace("SECRET", "NEW_PASSWORD")
        assert subprocess.run(["bash", "-c", disable], capture_output=True, check=True).stdout.startswith(b"Auth")
