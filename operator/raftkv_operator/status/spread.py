"""The condition ``VotersSpread``: whether the quorum survives the loss of any one host or zone."""

from __future__ import annotations

from typing import Final

from raftkv_operator.api.crd_status import ClusterStatus
from raftkv_operator.observe.spread import critical_host, critical_zone, voter_hosts, voter_zones
from raftkv_operator.observe.state import Observed
from raftkv_operator.status.condition import Condition

VOTERS_SPREAD: Final = "VotersSpread"
REASON_MAJORITY: Final = "MajorityOnOneHost"
REASON_ZONE_MAJORITY: Final = "MajorityInOneZone"


def voters_spread(observed: Observed, old: ClusterStatus) -> Condition:
    """Returns the ``VotersSpread`` condition.

    It keeps its last value while a voter has no host, so that a restart causes no second Event.
    """
    hosts, host = voter_hosts(observed), critical_host(observed)
    if host:
        names = [f"{observed.name}-{number}" for number in sorted(hosts) if hosts[number] == host]
        message = (
            f"Host {host} runs {len(names)} of {len(hosts)} voters ({', '.join(names)}), so its failure would lose "
            f"the quorum. When another host is available, kubectl raftkv restart {observed.name} spreads them. A "
            "member on a node-local volume moves only if it is replaced (kubectl raftkv replace)"
        )
        return Condition(VOTERS_SPREAD, "False", REASON_MAJORITY, message)
    zone = critical_zone(observed)
    # The number of voters is odd, so one of only two zones always has a majority.
    if zone and len(observed.placement.other_zones) >= 2:
        names = [f"{observed.name}-{n}" for n, found in sorted(voter_zones(observed).items()) if found == zone]
        others = ", ".join(sorted(observed.placement.other_zones))
        message = (
            f"Zone {zone} has {len(names)} of {len(hosts)} voters ({', '.join(names)}), so its failure would lose the "
            f"quorum. Members can also run in {others}. kubectl raftkv replace adds "
            "a member, preferably in the zone with the fewest members, and then removes the member that you name"
        )
        return Condition(VOTERS_SPREAD, "False", REASON_ZONE_MAJORITY, message)
    if len(hosts) == 1:
        return Condition(VOTERS_SPREAD, "True", "SingleVoter", "The cluster has one voter")
    if hosts and all(hosts.values()):
        return Condition(VOTERS_SPREAD, "True", "Spread", "No host runs a majority of the voters")
    last = next((condition for condition in old.get("conditions", ()) if condition["type"] == VOTERS_SPREAD), None)
    if last is None:
        return Condition(VOTERS_SPREAD, "Unknown", "NotObserved", "")
    return Condition(VOTERS_SPREAD, last["status"], last["reason"], last.get("message", ""))
