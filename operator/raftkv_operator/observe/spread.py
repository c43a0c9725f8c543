"""Voters that share a host, which ``antiAffinity: Preferred`` allows."""

from __future__ import annotations

from collections import Counter

from raftkv_operator.observe.views import Observed


def voter_hosts(seen: Observed) -> dict[int, str]:
    """The host of each voter by member number; an empty string for a voter whose pod has none."""
    voters = seen.configuration.voters if seen.configuration is not None else ()
    return {one.number: seen.pods[one.number].host if one.number in seen.pods else "" for one in voters}


def critical_host(seen: Observed) -> str:
    """The host that runs a majority of several voters; empty if there is none, or if no leader answers."""
    hosts = voter_hosts(seen)
    counts = Counter(host for host in hosts.values() if host)
    return next((host for host, count in counts.items() if count > 1 and 2 * count > len(hosts)), "")
