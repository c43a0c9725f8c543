"""Runs a command that works with clusters or backups, and converts its errors into one line and an exit code."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import grpc
import lmdb

from raftkv_node.adr import os_errors
from raftkv_node.adr.errors import EXIT_UNUSABLE, LogError
from raftkv_node.backup.errors import Kind, SnapshotFileError
from raftkv_node.backup.keys import KeyFile
from raftkv_node.backup.storage.storage import StorageError
from raftkv_node.config.errors import EXIT_USAGE, ConfigError
from raftkv_node.remote.client import RemoteError
from raftkv_node.remote.failures import explain
from raftkv_node.server.datadir.identity import IdentityError
from raftkv_node.store.errors import StoreCorrupt, StoreError
from raftkv_node.util import signals
from raftkv_node.util.scratch import falls_back_to_working_directory
from raftkv_node.util.usage import print_error

EXIT_FAILED: Final = 1


def run_command(
    parser: argparse.ArgumentParser,
    arguments: Sequence[str],
    run: Callable[[argparse.Namespace], int | None],
    unusable_code: int = EXIT_UNUSABLE,
) -> int:
    """Parses the arguments, calls `run`, and returns the exit code.

    `unusable_code` is the exit code for a local file that cannot be read or written.
    """
    try:
        args = parser.parse_args(list(_normalize_switches(parser, arguments)))
    except SystemExit as end:
        return EXIT_USAGE if end.code else 0
    if "key_file" in args:
        files = args.key_file, getattr(args, "recipients_file", None)
        args.keys = None if files == (None, None) else KeyFile(*files)
    try:
        if isinstance(getattr(args, "keys", None), KeyFile) and falls_back_to_working_directory():
            raise StorageError(
                "no temporary directory is writable, so plaintext would be kept in the working directory; set TMPDIR "
                "to a directory that is not on the backup volume"
            )
        with signals.handled():
            return run(args) or 0
    except (SnapshotFileError, LogError, IdentityError, StorageError, RemoteError) as error:
        text, code = str(error), error.exit_code
    except grpc.RpcError as error:
        text, code = explain(error), EXIT_FAILED
    except (ConfigError, ValueError) as error:
        text, code = str(error), EXIT_USAGE
    except StoreCorrupt as error:
        name = getattr(args, "file", "the backup")
        text, code = f"{name} is complete, but its data cannot be restored: {error}", Kind.CHANGED.value
    except BrokenPipeError:
        raise  # the reader of standard output has exited
    except OSError as error:
        is_file_error = error.filename or os_errors.is_repairable(error)
        text, code = os_errors.describe_error(error) if is_file_error else str(error), unusable_code
    except (lmdb.Error, StoreError) as error:
        text, code = f"the database cannot be written: {error}", unusable_code
    print_error(f"{parser.prog}: {text}")
    return code


def _normalize_switches(parser: argparse.ArgumentParser, arguments: Sequence[str]) -> Iterator[str]:
    """Rewrites Go-style boolean flags, such as ``--mark-compacted=true``, into the form that argparse accepts."""
    switches = {name for action in parser._actions if action.const is True for name in action.option_strings}
    for argument in arguments:
        name, _, value = argument.partition("=")
        if name not in switches or value not in ("true", "false"):
            yield argument
        elif value == "true":
            yield name
