"""Starts, runs and stops the `raftkv node` process.

A failed start prints one sentence to standard error and exits with a code that identifies the cause: 64 for invalid
flags, the log's own codes for the cases that D10 distinguishes, and 70 if a port, directory or file cannot be used.
Nothing is sent before the log is open.

SIGTERM and SIGINT start a graceful shutdown. The member transfers leadership and finishes in-flight calls within a time
limit. Then the backend commits, and the log is drained and marked clean (D9). A fatal error, such as a broken invariant
or a failed log or store, exits immediately with code 72, like a crash. A damaged backend instead puts the
member into repair mode (`repair_mode/`).
"""

from __future__ import annotations

import contextlib
import signal
import sys
from collections.abc import Sequence
from dataclasses import replace

from raftkv_node import __version__, compiled, version_line
from raftkv_node.adr import os_errors
from raftkv_node.adr.errors import EXIT_CORRUPT, EXIT_NEWER, EXIT_UNUSABLE, LogError, LogFailed
from raftkv_node.config.errors import EXIT_USAGE, ConfigError
from raftkv_node.config.loading import Settings
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.config.reference import flags_help
from raftkv_node.config.sources import requested_actions
from raftkv_node.raft.errors import ConfigurationTooNew, LostLogError
from raftkv_node.raft.invariants import InvariantViolation
from raftkv_node.server.check_config import check_config
from raftkv_node.server.datadir import data_loss, wal_dir
from raftkv_node.server.datadir.identity import (
    IdentityError,
    has_member,
)
from raftkv_node.server.lifecycle.exits import EXIT_FAILED, newer_configuration, print_traceback, reason_of
from raftkv_node.server.lifecycle.run import run_node
from raftkv_node.server.lifecycle.signals import DeferredSigterm, print_stacks_on_signals
from raftkv_node.server.lifecycle.start import StartError, start_node
from raftkv_node.server.runtime.descriptors import raise_limit
from raftkv_node.server.runtime.heap import keep_free_blocks
from raftkv_node.server.runtime.log_outputs import open_logger
from raftkv_node.server.runtime.memory_limit import MemoryBudget, cgroup_memory_limit
from raftkv_node.server.runtime.output import outputs
from raftkv_node.store.errors import IndexBroken, StoreError, StoreUnusable


def main(arguments: Sequence[str]) -> int:
    """Runs ``raftkv node`` and returns its exit code."""
    if any(argument in ("-h", "-help", "--help") for argument in arguments):
        print(flags_help())
        return 0
    with outputs():
        return _main(arguments)


def _main(arguments: Sequence[str]) -> int:
    try:
        actions = requested_actions(arguments)
        if actions & {"help", "version"}:
            print(flags_help() if "help" in actions else version_line())
            return 0
        settings = Settings(arguments)
        if "check-config" in actions:
            check_config(settings)
            return 0
        config = wal_dir.resolve(settings, settings.checked())
        warnings = settings.warnings(bootstrapping=not has_member(config.data_dir))
    except ConfigError as error:
        return _fail_start(str(error), EXIT_USAGE)
    except OSError as error:
        return _fail_start(os_errors.describe_error(error), EXIT_UNUSABLE)
    print_stacks_on_signals()
    logger = open_logger(config)
    for warning in warnings:
        logger.warn("a setting has no effect", setting=",".join(warning.names), reason=warning.reason)
    if config.memory_limit is None:
        config = replace(config, memory_limit=cgroup_memory_limit())
    keep_free_blocks(MemoryBudget.for_limit(config.memory_limit).kept_free_bytes)
    raise_limit()
    deferred = DeferredSigterm(config, logger)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})  # `launcher` has blocked it during the imports
    try:
        with logger.muting_background_on_failure(), deferred.holding_files():
            node = start_node(config, logger, deferred)
    except (LogFailed, IndexBroken) as error:
        print_traceback(error)
        return _fail_start(str(error), error.exit_code if isinstance(error, LogFailed) else EXIT_FAILED)
    except (StartError, LogError, IdentityError) as error:
        return _fail_start(str(error), error.exit_code, config)
    except ConfigError as error:
        return _fail_start(str(error), EXIT_USAGE)
    except StoreUnusable as error:
        return _fail_start(str(error), EXIT_UNUSABLE)
    except StoreError as error:
        return _fail_start(str(error), EXIT_CORRUPT, config)
    except BrokenPipeError:
        raise  # the reader of the output has exited
    except OSError as error:
        return _fail_start(os_errors.describe_error(error), EXIT_UNUSABLE)
    except MemoryError:
        return _fail_start("not enough memory to load the data directory: raise the memory limit", EXIT_UNUSABLE)
    except ConfigurationTooNew as error:
        return _fail_start(str(newer_configuration(error)), EXIT_NEWER)
    except (InvariantViolation, LostLogError) as error:
        print_traceback(error)
        return _fail_start(f"the log and the backend are inconsistent: {error}", EXIT_CORRUPT, config)
    except Exception as error:
        print_traceback(error)
        return _fail_start(reason_of(error), EXIT_FAILED)
    if node is None:
        return 0
    # Logged only after a successful start, so that a failed start prints a single sentence.
    logger.info("started the member process", version=__version__, compiled=compiled(), **settings.texts())
    return run_node(node, logger, deferred.pending)


def _fail_start(message: str, code: int, config: NodeConfig | None = None) -> int:
    if code == EXIT_CORRUPT and config is not None:
        data_loss.keep_log_buffer(config)
    with contextlib.suppress(OSError):  # the exit code matters even if standard error is closed
        print(f"raftkv node: {message}", file=sys.stderr)
    return code
