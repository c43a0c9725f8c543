"""The ways in which a member exits after an error, during its start or later."""

from __future__ import annotations

import os

from raftkv_node.adr import (
    Newer,
    os_errors,
)
from raftkv_node.config import (
    NodeConfig,
)
from raftkv_node.raft import ConfigurationTooNew
from raftkv_node.server.datadir import data_loss
from raftkv_node.server.datadir.identity import (
    Identity,
)
from raftkv_node.server.runtime.log import Logger
from raftkv_node.server.runtime.output import drain

EXIT_FAILED = 72
"""Exit code of a node that stopped because it could not continue safely."""


def crash(code: int) -> int:
    """Exits immediately, like a crash. Nothing is marked clean, and only pending log lines are flushed."""
    drain()
    os._exit(code)


def newer_configuration(error: ConfigurationTooNew) -> Newer:
    return Newer("a configuration in the log", str(error))


def record_loss(config: NodeConfig, identity: Identity, reason: str, logger: Logger) -> None:
    """Records a proven log loss on disk before the process exits, because a supervisor may miss the exit code."""
    try:
        data_loss.note(config, identity, reason)
    except OSError as error:
        logger.error("cannot record the data loss in the data directory", reason=os_errors.describe_error(error))
