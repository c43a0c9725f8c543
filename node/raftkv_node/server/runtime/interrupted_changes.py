"""Recognizes an exception that has left the Raft core or the lessor half changed.

The handlers of calls reach both on many paths, and each handler runs in a guard. The traceback shows which code an
exception has interrupted, so no path needs a check of its own and a successful call costs nothing. Compiled modules
appear in a traceback under the same names.
"""

from __future__ import annotations

from traceback import walk_tb
from typing import Final

from raftkv_node.raft.errors import ProposalError

_CORE_PACKAGE: Final = "raftkv_node.raft."
_CORE_VALUE_MODULES: Final = frozenset(_CORE_PACKAGE + name for name in ("configuration", "messages", "types"))
"""The modules of the core that the server also uses on its own values."""
_CORE_QUERIES: Final = frozenset({"status"})
"""The methods of the core that calls use to report its state. Every other method counts as a change."""
LESSOR_MODULE: Final = "raftkv_node.server.leases.lessor"
LESSOR_CHANGES: Final = frozenset({"leads", "_sync_with_store", "_place", "_checkpoint"})
"""The methods of the lessor that a call can reach, and that change lease time, the expiry slots or the checkpoints."""


def has_interrupted_change(error: BaseException) -> bool:
    """Returns whether `error` was raised while the Raft core or the lessor was changing its state."""
    for frame, _line in walk_tb(error.__traceback__):
        module, function = frame.f_globals.get("__name__", ""), frame.f_code.co_name
        if module == LESSOR_MODULE and function in LESSOR_CHANGES:
            return True
        if module.startswith(_CORE_PACKAGE):  # The outermost frame of the core is the method that the server called.
            is_query = module in _CORE_VALUE_MODULES or function in _CORE_QUERIES
            return not is_query and not isinstance(error, ProposalError)
    return False
