"""Hashes passwords with bcrypt as etcd does, so that users keep their passwords when they move between the two.

Hashing is deliberately slow, and must not run on the event loop thread (see `Workers.submit_long`). The library is
imported on first use, because most clusters have no users.
"""

from __future__ import annotations

from raftkv_node.store.errors import UNKNOWN, EtcdError

MAX_PASSWORD_BYTES = 72
"""Maximum password length that bcrypt accepts."""
PASSWORD_TOO_LONG = EtcdError(UNKNOWN, "bcrypt: password length exceeds 72 bytes")
"""The error for an overlong password, with the exact text that etcd returns."""


def password_matches(password: str, hashed: bytes) -> bool:
    """Returns True if `hashed` is the hash of `password`. Takes as long as hashing the password."""
    import bcrypt

    encoded = password.encode()
    return len(encoded) <= MAX_PASSWORD_BYTES and bool(hashed) and bool(bcrypt.checkpw(encoded, hashed))


def hash_password(password: str, cost: int) -> str:
    """Returns a bcrypt hash with a new salt. Each increment of `cost` doubles the time."""
    import bcrypt

    hashed: bytes = bcrypt.hashpw(password.encode(), bcrypt.gensalt(cost, b"2a"))
    return hashed.decode()
