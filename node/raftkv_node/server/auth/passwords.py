"""Hashes passwords with bcrypt as etcd does, so that users keep their passwords when they move between the two.

Hashing is deliberately slow, and must not run on the event loop thread (see `Workers.submit_long`). The library is
imported on first use, because most clusters have no users.
"""

from __future__ import annotations

import hmac
from hashlib import sha256
from secrets import token_bytes

from raftkv_node.store.errors import UNKNOWN, EtcdError

MAX_PASSWORD_BYTES = 72
"""Maximum password length that bcrypt accepts."""
PASSWORD_TOO_LONG = EtcdError(UNKNOWN, "bcrypt: password length exceeds 72 bytes")
"""The error for an overlong password, with the exact text that etcd returns."""
MAX_REMEMBERED_PASSWORDS = 10_000
"""Maximum number of verified passwords that a member remembers. A further one evicts the least recently used."""


def password_matches(password: str, hashed: bytes) -> bool:
    """Returns True if `hashed` is the hash of `password`. Takes as long as hashing the password."""
    import bcrypt

    encoded = password.encode()
    return len(encoded) <= MAX_PASSWORD_BYTES and bool(hashed) and bool(bcrypt.checkpw(encoded, hashed))


class PasswordChecker:
    """Checks passwords, and skips bcrypt for a password that has already matched the same hash. Not thread-safe.

    etcd's Go client clears its shared token before each login, so each request that it sends during a login fails and
    starts another login. If every login took as long as bcrypt, a busy client would not recover from a rejected token.

    Only a keyed digest of the hash and the password is kept. Setting a password creates a new hash, which no earlier
    digest covers. A wrong password always costs a full check.
    """

    def __init__(self) -> None:
        self._key = token_bytes(32)
        self._verified: dict[bytes, None] = {}
        """The digests, ordered from least to most recently used."""

    def matches(self, password: str, hashed: bytes) -> bool:
        """Returns True if `hashed` is the hash of `password`."""
        digest = hmac.digest(self._key, sha256(hashed).digest() + password.encode(), "sha256")
        if digest in self._verified:
            del self._verified[digest]
        elif not password_matches(password, hashed):
            return False
        self._verified[digest] = None
        if len(self._verified) > MAX_REMEMBERED_PASSWORDS:
            del self._verified[next(iter(self._verified))]
        return True


def hash_password(password: str, cost: int) -> str:
    """Returns a bcrypt hash with a new salt. Each increment of `cost` doubles the time."""
    import bcrypt

    hashed: bytes = bcrypt.hashpw(password.encode(), bcrypt.gensalt(cost, b"2a"))
    return hashed.decode()
