"""The fence permits changes to the source's users. A cutover must not succeed without them."""

import pytest
from raftkv_node.pb import rpc_pb2

from tests.interop.moves.harness import Follow, move
from tests.support.server.users import Client, add_user, enable, refusal

pytestmark = pytest.mark.slow
LOGIN = ("--source-user=root:pw", "--user=root:pw")


@pytest.mark.parametrize("is_running", [True, False])
def test_a_user_who_is_deleted_in_the_source_after_the_takeover_is_named(tmp_path, is_running):
    with move(tmp_path) as both:
        root = enable(both.etcd.members[0])
        add_user(root, "leaver")
        first = Follow(both.etcd, both.cluster, tmp_path / "first", "--cutover", *LOGIN)
        try:
            first.wait_for("close the client ports")
            if not is_running:
                first.kill()
            root.log_in("root").auth.UserDelete(rpc_pb2.AuthUserDeleteRequest(name="leaver"))
            if is_running:
                first.wait_for("user 'leaver' (deleted)")
                both.etcd.kill_all()
                assert first.process.wait(60) == 3
        finally:
            first.kill()
        last = Follow(both.etcd, both.cluster, tmp_path / "last", "--cutover", "--source-is-closed", *LOGIN)
        assert last.process.wait(60) == 3 and "user 'leaver' (deleted)" in last.log_text().splitlines()[-1]


def test_a_replica_cluster_enables_authentication_although_the_auth_revision_is_unchanged(tmp_path):
    with move(tmp_path) as both:
        anonymous = Client(both.etcd.members[0])
        add_user(anonymous, "root")
        replicator = both.catch_up()
        anonymous.auth.AuthEnable(rpc_pb2.AuthEnableRequest())
        replicator.close()
        cutover = Follow(both.etcd, both.cluster, tmp_path / "cutover", "--cutover", "--source-is-closed", *LOGIN)
        assert cutover.process.wait(60) == 0, cutover.log_text()
        assert (
            "user name is empty" in refusal(Client(both.cluster.members[0]).kv.Range, rpc_pb2.RangeRequest(key=b"k"))[1]
        )
