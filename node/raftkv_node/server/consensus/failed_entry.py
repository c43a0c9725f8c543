"""Names the log entry whose application has raised an exception.

Every member then fails on the same entry, also after a restart. No member may skip it, because a member on which it
succeeds would diverge. `raftkv salvage` builds the state before the entry instead.
"""

from __future__ import annotations

from typing import Final, NoReturn

from raftkv_node.raft.types import Entry, EntryType
from raftkv_node.server.runtime.faults import Fatal, is_fatal
from raftkv_node.store import commands
from raftkv_node.store.auth.checks import decode_caller
from raftkv_node.store.errors import CommandError, IndexBroken, StoreError

MAX_NAMED_USERS: Final = 5
RUNBOOK: Final = "docs/troubleshoot.md#a-log-entry-cannot-be-applied"


class EntryFailed(Fatal):
    """A bug has prevented an entry from being applied. The message contains no key and no value."""

    def __init__(self, entry: Entry, error: Exception) -> None:
        self.index = entry.index
        self.problem = f"{describe(entry)} cannot be applied: {type(error).__name__}"
        super().__init__(f"{self.problem}. If this recurs, see {RUNBOOK}")


def raise_for(entry: Entry, error: Exception) -> NoReturn:
    """Raises `EntryFailed`, or `error` itself if its cause is the host or the storage instead of the entry."""
    if _is_caused_by_entry(error):
        raise EntryFailed(entry, error) from error
    error.add_note(f"while applying log entry {entry.index}")
    raise error


def _is_caused_by_entry(error: BaseException) -> bool:
    if error.__cause__ is not None and not _is_caused_by_entry(error.__cause__):
        return False
    if type(error) in (CommandError, IndexBroken):
        return True
    return not (isinstance(error, MemoryError | OSError | StoreError) or is_fatal(error))


def describe(entry: Entry) -> str:
    """Returns an entry's index, the kinds of its commands, and their users."""
    return f"log entry {entry.index} ({_contents(entry)})"


def _contents(entry: Entry) -> str:
    if entry.type == EntryType.CONFIG or not entry.data:
        return "a membership change" if entry.data else "empty"
    try:
        batch = commands.decode_batch(entry.data)
        callers = [decode_caller(batch.payloads[at]) for at, kind in enumerate(batch.kinds) if kind == commands.CALLER]
    except Exception:  # Decoding may be the step that has failed.
        return "undecodable"
    kinds = [commands.NAMES.get(kind, str(kind)) for kind in dict.fromkeys(batch.kinds) if kind != commands.CALLER]
    users = sorted({repr(caller.user) for caller in callers if caller is not None})
    if len(users) > MAX_NAMED_USERS:
        users[MAX_NAMED_USERS:] = ["others"]
    return f"{', '.join(kinds)} by {', '.join(users) or 'no user'}"
