"""The traffic settings of the client Service."""

from __future__ import annotations

from raftkv_operator.api.types import Object
from raftkv_operator.observe.interfaces import SERVICES

from tests.support.operator.world import sample, settled


def test_service_traffic_settings_follow_the_spec_and_manually_set_fields_are_kept() -> None:
    world = settled(1)

    def service(**fields: object) -> Object:
        world.apply({**sample(1), "service": {"type": "LoadBalancer", **fields}})
        world.settle()
        found = world.get(SERVICES, "demo")
        assert found is not None
        return found

    service()["spec"]["loadBalancerSourceRanges"] = ["10.0.0.0/8"]
    spec = service(nodePort=32379, externalTrafficPolicy="Local")["spec"]
    assert (spec["ports"][0]["nodePort"], spec["externalTrafficPolicy"]) == (32379, "Local")
    assert spec["loadBalancerSourceRanges"] == ["10.0.0.0/8"]
    spec = service(loadBalancerSourceRanges=["10.1.0.0/16"])["spec"]
    assert spec["loadBalancerSourceRanges"] == ["10.1.0.0/16"] and "externalTrafficPolicy" not in spec
    assert "loadBalancerSourceRanges" not in service()["spec"]
