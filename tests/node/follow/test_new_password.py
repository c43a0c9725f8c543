"""`raftkv follow` resumes when a new password closes its watch on the source."""

from __future__ import annotations

from pathlib import Path

import pytest
from raftkv_node.pb import rpc_pb2

from tests.interop.moves.harness import Follow
from tests.support.polling import wait_until
from tests.support.server.processes import cluster
from tests.support.server.users import enable, lasting_tokens


@pytest.mark.slow
def test_replication_continues_with_the_new_password_in_its_file(tmp_path: Path) -> None:
    password, admin = tmp_path / "password", tmp_path / "admin"
    password.write_text("pw")
    admin.write_text("admin")
    flags = [f"--{side}{flag}" for side in ("source-", "") for flag in ("user=root", f"password-file={password}")]
    tokens = f"--auth-token={lasting_tokens(tmp_path / 'key')}"
    with (
        cluster(tmp_path / "source", 1, "disk", ("--bcrypt-cost=4", tokens)) as source,
        cluster(tmp_path / "replica", 1, "disk", (f"--admin-token-file={admin}", tokens)) as replica,
    ):
        root = enable(source.members[0])
        follow = Follow(source, replica, tmp_path / "follow", f"--admin-token-file={admin}", *flags)
        try:
            follow.wait_for("following: revision")
            password.write_text("new")
            root.auth.UserChangePassword(rpc_pb2.AuthUserChangePasswordRequest(name="root", password="new"))
            root = root.log_in("root", "new")
            revision = root.kv.Put(rpc_pb2.PutRequest(key=b"k")).header.revision

            def is_replicated() -> bool:
                assert follow.process.poll() is None, follow.log_text()
                return replica.members[0].metric("etcd_debugging_mvcc_current_revision") >= revision

            wait_until("the replicated key", is_replicated)
        finally:
            follow.kill()
