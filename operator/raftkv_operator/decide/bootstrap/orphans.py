"""Takes control of the objects that an earlier custom resource of this name left running (M3)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from raftkv_operator.decide.decisions import Action
from raftkv_operator.observe.orphans import Orphan


@dataclass(frozen=True, slots=True)
class AdoptObject(Action):
    """Makes the custom resource the controller of an orphaned object."""

    founding: ClassVar[bool] = True
    orphan: Orphan

    def describe(self) -> str:
        """Returns the description for logs, Events and the status."""
        return f"adopting {self.orphan.resource.kind} {self.orphan.name}"
