"""The operator's decision logic: a pure function from the spec and the observed state to the next step."""

from raftkv_operator.decide.decisions import Action, Decision, Rest, Stall, Wait
from raftkv_operator.decide.rules import decide

__all__ = ["Action", "Decision", "Rest", "Stall", "Wait", "decide"]
