"""Detects voters that share a host or a zone."""

from __future__ import annotations

from collections import Counter

from raftkv_operator.observe.state import Observed


def voter_hosts(observed: Observed) -> dict[int, str]:
    """Returns each voter's host by member number. The host is empty if the voter has no scheduled pod."""
    voters = observed.configuration.voters if observed.configuration is not None else ()
    return {voter.number: observed.pods[voter.number].host if voter.number in observed.pods else "" for voter in voters}


def critical_host(observed: Observed) -> str:
    """Returns the host that runs at least two voters and a majority of all voters.

    Returns an empty string if there is no such host, or if no leader responds.
    """
    return _majority(voter_hosts(observed))


def voter_zones(observed: Observed) -> dict[int, str]:
    """Returns each voter's zone by member number. The zone is empty if it is unknown."""
    return {number: observed.placement.zones.get(host, "") for number, host in voter_hosts(observed).items()}


def critical_zone(observed: Observed) -> str:
    """Returns the zone that has at least two voters and a majority of all voters, or an empty string."""
    return _majority(voter_zones(observed))


def _majority(places: dict[int, str]) -> str:
    counts = Counter(place for place in places.values() if place)
    return next((place for place, count in counts.items() if count > 1 and 2 * count > len(places)), "")
