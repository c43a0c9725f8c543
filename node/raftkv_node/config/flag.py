"""The type of a row in the table of settings."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from raftkv_node.config import values
from raftkv_node.config.node_config import NodeConfig

_VERBATIM: Final = (str, Path, values.optional_path, values.audit_destination, values.prefixes, values.resolver)
_STRIPPED: Final = (values.names, values.log_outputs, values.cluster_id)


class Treatment(StrEnum):
    """How a member treats a setting. The value is the wording in ``--check-config``."""

    IMPLEMENTED = "implemented"
    PARTIAL = "partly implemented"
    IGNORED = "no effect"
    REFUSED = "refused"
    UNKNOWN = "unknown"
    MISTAKE = "probable mistake"
    """Fails ``--check-config``. A starting member only warns, because earlier releases accepted the setting."""


Verdict = tuple[Treatment, str]
"""A treatment and its reason."""


@dataclass(frozen=True)
class Flag:
    """One setting, with its flag, its variables and its keys in the configuration file."""

    name: str
    parse: Callable[[str], Any]
    """Converts the text to a value. An implemented setting's value is stored in the `NodeConfig` field `field`."""
    default: str | None
    help: str
    """The meaning of an implemented setting. For any other setting, the reason for its treatment."""
    etcd: bool = False
    switch: bool = False
    """Whether the bare flag means true."""
    former: str = ""
    """An earlier name in etcd, which is also accepted."""
    keys: tuple[str, ...] = ()
    """Keys in the configuration file besides the flag's names, as ``section.key``."""
    treatment: Treatment = Treatment.IMPLEMENTED
    exception: Callable[[Any, NodeConfig], Verdict | None] = lambda _value, _config: None
    """Returns the verdict for a value that is treated differently from `treatment`."""
    bootstrap_only: bool = False
    """Whether a refusal applies only to an empty data directory. An existing member ignores the setting."""

    @property
    def field(self) -> str:
        return self.name.replace("-", "_")

    @property
    def is_verbatim(self) -> bool:
        """Whether the value is a name or a path in which every character counts."""
        return self.treatment is Treatment.IMPLEMENTED and self.parse in _VERBATIM

    @property
    def is_text(self) -> bool:
        """Whether different spellings of a number or a boolean are different values."""
        return self.is_verbatim or (self.treatment is Treatment.IMPLEMENTED and self.parse in _STRIPPED)

    @property
    def names(self) -> tuple[str, ...]:
        return (self.name, self.former) if self.former else (self.name,)

    @property
    def variables(self) -> tuple[str, ...]:
        """Environment variables, in order of precedence."""
        names = (f"RAFTKV_{self.name}", *(f"ETCD_{name}" for name in self.names if self.etcd))
        return tuple(re.sub(r"[-.]", "_", name).upper() for name in names)
