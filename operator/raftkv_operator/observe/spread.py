"""Detects voters that share a host, which ``antiAffinity: Preferred`` allows."""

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
    hosts = voter_hosts(observed)
    counts = Counter(host for host in hosts.values() if host)
    return next((host for host, count in counts.items() if count > 1 and 2 * count > len(hosts)), "")
