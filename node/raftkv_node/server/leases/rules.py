"""Names of the lease rules, for use in assertions. `docs/internals/leases.md` explains each rule."""

from __future__ import annotations

from enum import Enum


class Rule(Enum):
    """A lease rule. Its value is the sentence that is reported when the rule is violated."""

    E1_NEVER_EARLY = "no lease ends before its time since the last grant or keep-alive that was acknowledged"
    E2_ENDED_BY_THE_LOG = "a lease ends by an entry, all its keys with it, and nothing keeps alive what is to end"
    E3_IN_ITS_TERM = "what a leader decides about a lease counts in its term, and for the lease that it knew"
    E4_TIME_STANDS_STILL = "nobody's time passes while no keep-alive could be answered"
    E5_CONFIRMED = "a keep-alive is answered by a leader whose quorum has confirmed it since"
    E6_LEFT_IS_KNOWN = "no leader believes that less is left of a lease than was promised"
    E7_ONE_AFTER_THE_OTHER = "leases that end together do not hold up others"


class LeaseRuleViolation(Exception):
    """Raised when a lease rule is violated. The node must stop before it expires a lease that a client relies on."""

    def __init__(self, rule: Rule, detail: str) -> None:
        super().__init__(f"{rule.name}: {rule.value} ({detail})")
        self.rule = rule
