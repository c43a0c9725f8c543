"""A remedy: the next step that a person should take, as a value from which the status text is rendered."""

from __future__ import annotations

import json
import shlex
from dataclasses import dataclass

from raftkv_operator.api.crd_status import RemedyStatus
from raftkv_operator.api.objects import Object


@dataclass(frozen=True, slots=True)
class Remedy:
    """One step. It offers no alternatives, because the status shows the following step when this one is done."""

    action: str
    """The kind of step in one word, from ``reasons.REMEDIES``."""
    instruction: str
    """What to do, as an imperative sentence without a full stop."""
    command: tuple[str, ...] = ()
    """The arguments of the command that performs the step. Empty if no command can."""
    data_loss: str = ""
    """Which data the step can lose, as a sentence without a full stop. Empty if it loses none."""
    prerequisite: bool = False
    """Whether the step removes a request or a conflict under which the operator would carry out no other remedy."""

    @property
    def text(self) -> str:
        """The instruction, the warning and the command. The command comes last, so that it can be copied."""
        words = ". ".join(filter(None, (self.instruction, self.data_loss)))
        return f"{words}: {shlex.join(self.command)}" if self.command else words

    def to_status(self) -> RemedyStatus:
        """Returns ``status.remedy``."""
        found: RemedyStatus = {"action": self.action, "instruction": self.instruction}
        if self.command:
            found["command"] = shlex.join(self.command)
        if self.data_loss:
            found["dataLoss"] = self.data_loss
        return found


def patch_spec(namespace: str, cluster: str, spec: Object) -> tuple[str, ...]:
    """Returns the command that applies a merge patch to the spec of a ``RaftKVCluster``."""
    patch = json.dumps({"spec": spec}, separators=(",", ":"))
    return "kubectl", "patch", "rkv", cluster, "-n", namespace, "--type", "merge", "-p", patch


def with_remedy(cause: str, remedy: Remedy | None) -> str:
    """Returns the message that gives a cause and its remedy."""
    return cause if remedy is None else f"{cause.removesuffix('.')}. {remedy.text}"
