"""Members reach each other at the addresses that the operator sends while DNS still serves old ones."""

import asyncio

import pytest
from raftkv_node import _engine
from raftkv_node.server.peers.resolver import HINT_LIFETIME_SECONDS, Resolver
from raftkv_operator.clients.members import Channels

from tests.support.polling import wait_until
from tests.support.server.managed_members import TOKEN, Cluster, ManagedMember, form, put
from tests.support.server.peer_links import INBOUND, OTHER, Fixture, hello


def test_a_peer_ip_from_the_operator_temporarily_overrides_dns():
    now = [0.0]
    resolver = Resolver(lambda: now[0])
    resolver.set_hints({"A.svc": "10.0.0.7", "b.svc": "elsewhere.example", "c.svc": "fd00::1"})
    assert [resolver.address(host) for host in ("a.svc", "b.svc", "c.svc")] == ["10.0.0.7", "b.svc", "fd00::1"]
    now[0] += HINT_LIFETIME_SECONDS
    assert resolver.address("a.svc") == "a.svc"


def test_a_member_dials_the_new_ip_of_a_peer_even_if_the_peer_has_an_inbound_connection():
    made = Fixture()
    resolver = made.peers._resolver
    resolver.set_hints({"host-2": "10.0.0.1"})
    made.peers.set_members({OTHER: "http://host-2:2380"})
    made.peers.handle((_engine.EV_PEER_INBOUND, INBOUND, hello(OTHER).encode(), "10.0.0.2:1"))
    assert made.peers.connected == {OTHER}
    resolver.set_hints({"host-2": "10.0.0.2"})
    made.peers.tick(1.0)
    assert list(made.transport.links.values()) == [("10.0.0.2", 2380)]


class Named(ManagedMember):
    """A member whose peers know it by a host name."""

    def identity(self):
        identity = super().identity()
        identity.peer_url = f"http://{self.name}.test:{self.peer_port}"
        return identity


@pytest.mark.slow
def test_restarted_members_reconnect_using_peer_ips_from_the_operator_while_dns_is_stale(tmp_path):
    hosts = tmp_path / "hosts"
    cluster = Cluster(tmp_path, 3)
    current = {f"{node.name}.test": "127.0.0.1" for node in cluster.nodes}
    hosts.write_text(f"127.0.0.1 {' '.join(current)}\n")

    async def describe_all():
        channels = Channels()
        try:
            for node in cluster.nodes:
                await channels.for_cluster(TOKEN).describe(node.endpoint, current)
        finally:
            await channels.close()

    try:
        for node in cluster.nodes:
            node.__class__ = Named
            node.arguments += ["--resolver", f"hosts-file:{hosts}"]
            node.start()
        form(cluster)
        for node in cluster.nodes:
            node.stop()
        hosts.write_text(f"127.0.0.2 {' '.join(current)}\n")
        for node in cluster.nodes:
            node.start()
        assert [node.describe().leader_id for node in cluster.nodes] == [0, 0, 0]
        wait_until("a leader", lambda: asyncio.run(describe_all()) or cluster.nodes[0].healthy())
        put(cluster.nodes[0], b"key", b"value")
    finally:
        for node in cluster.nodes:
            if node.running:
                node.kill()
