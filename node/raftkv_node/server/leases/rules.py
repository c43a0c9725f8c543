"""Names of the lease rules, for use in assertions. `docs/internals/leases.md` explains each rule."""

from __future__ import annotations

from enum import Enum

from raftkv_node.server.runtime.faults import Fatal


class Rule(Enum):
    """A lease rule. Its value is the sentence that is reported when the rule is violated."""

    E1_NEVER_EARLY = "no lease expires before its TTL has passed since the last acknowledged grant or keep-alive"
    E2_ENDED_BY_THE_LOG = "one log entry expires a lease with all its keys, and an expiring lease is never renewed"
    E3_IN_ITS_TERM = "a leader's decision applies only in its term, and only to the lease that it observed"
    E4_TIME_STANDS_STILL = "lease time is paused while no keep-alive can be answered"
    E5_CONFIRMED = "a leader answers a keep-alive only after a quorum has confirmed its leadership"
    E6_LEFT_IS_KNOWN = "no leader assumes a shorter remaining TTL than a client was promised"
    E7_ONE_AFTER_THE_OTHER = "leases that expire together do not delay other leases"


class LeaseRuleViolation(Fatal):
    """Raised when a lease rule is violated. The node must stop before it expires a lease that a client relies on."""

    def __init__(self, rule: Rule, detail: str) -> None:
        super().__init__(f"{rule.name}: {rule.value} ({detail})")
        self.rule = rule
