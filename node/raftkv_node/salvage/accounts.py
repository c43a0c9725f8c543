"""Replaces users and roles that do not verify, so that their damage never grants access."""

from __future__ import annotations

import secrets
import struct
import time

from google.protobuf.message import DecodeError

from raftkv_node.pb import auth_pb2
from raftkv_node.salvage.commits import Items
from raftkv_node.salvage.report import Kind, Report
from raftkv_node.server.auth.passwords import hash_password
from raftkv_node.store.auth.state import ENABLED_KEY, ROLE_TAG, ROOT, STATE, STATE_KEY, USER_TAG, AuthState
from raftkv_node.util.key_text import key_text

BCRYPT_COST = 10
LOST = Items({}, {}, is_complete=False)


def readable(items: Items) -> Items:
    """Returns `items`, or `LOST` if one of them cannot be parsed, which is possible in a database without checksums."""
    state = AuthState()
    try:
        for item in items.intact.items():
            state.restore(*item)
    except (ValueError, struct.error, DecodeError):
        return LOST
    return items


def may_be_enabled(items: Items) -> bool:
    """Returns False only if authentication is known to be disabled. A single damaged item has its key or its value."""
    return not items.is_complete or ENABLED_KEY in items.intact | items.damaged or b"\1" in items.damaged.values()


def close(items: Items, report: Report, has_lost_entries: bool) -> tuple[dict[bytes, bytes], str]:
    """Returns the auth state for the snapshot, and the new password of root if that user had to be created."""
    kept, password = dict(items.intact), ""
    root = ROOT.encode()
    if has_lost_entries and not may_be_enabled(items) and USER_TAG + root in kept | items.damaged:
        # Root gets a new password, because nobody may know the old one if authentication was in fact disabled.
        report.add(Kind.AUTH, "root exists, and a lost log entry may have enabled authentication. It is now enabled")
        kept.pop(USER_TAG + root, None)
        kept[ENABLED_KEY] = b"\1"
    elif items.is_intact:
        return kept, password
    if not items.is_complete:
        report.add(Kind.AUTH, "the current users and roles are unknown. All are dropped, and authentication is enabled")
    for key in items.damaged if items.is_complete else ():
        name = {USER_TAG: "the user", ROLE_TAG: "the role"}.get(key[:1])
        subject = f"{name} {key_text(key[1:])}" if name else "a record of the auth state"
        report.add(Kind.AUTH, f"{subject} is damaged, and is dropped")
    # A higher auth revision outdates signed tokens. The time exceeds any number of changes, if that number is lost.
    kept[STATE_KEY] = STATE.pack(int.from_bytes(kept.get(STATE_KEY, b""), "big") + int(time.time()))
    if ENABLED_KEY in kept or may_be_enabled(items):
        kept[ENABLED_KEY] = b"\1"
        kept.setdefault(ROLE_TAG + root, auth_pb2.Role(name=root).SerializeToString())
        if USER_TAG + root not in kept:
            password = secrets.token_hex(16)
            user = auth_pb2.User(name=root, password=hash_password(password, BCRYPT_COST).encode(), roles=[ROOT])
            kept[USER_TAG + root] = user.SerializeToString()
    return kept, password
