"""Login sessions, stored by token hash and expired when idle.

A login is a log entry, so every member knows the token. Sessions are held only in memory, and each member expires them
by its own clock. A client with an expired token logs in again, which etcd's clients do automatically. No result of
applying an entry depends on sessions.

A user can also authenticate with a signed token or a client certificate. No session is needed then. The server passes a
*proof* (`encode_proof`) in place of the token hash, and the proof contains the user name.
"""

from __future__ import annotations

from hashlib import sha256
from math import inf
from struct import Struct
from typing import Final, final

MAX_SESSIONS: Final = 50_000
"""Maximum number of sessions. A further login evicts the least recently used session."""


_PROOF: Final = Struct(">Qd32s?")
"""The prefix of a proof: auth revision, expiry time, password digest, and whether it stands for a certificate. It is
longer than any token hash, so the two cannot be confused."""
ANY_PASSWORD: Final = bytes(32)
"""The password digest of a proof that does not depend on the password."""


@final
class Session:
    """One login session: its user and the time of its last use."""

    __slots__ = ("last_used", "user")

    def __init__(self, user: str, last_used: float) -> None:
        self.user: Final = user
        self.last_used = last_used


def hash_token(token: bytes) -> bytes:
    """Returns the hash of a token. The log and memory hold only the hash, so neither reveals a usable token."""
    return sha256(token).digest()


def encode_proof(
    user: str, revision: int = 0, expires_at: float = inf, password: bytes = ANY_PASSWORD, is_certificate: bool = False
) -> bytes:
    """Encodes an already verified user identity, for use in place of a token hash.

    A `revision` of 0 is valid at any auth revision. `expires_at` is the expiry time on the clock of `Sessions.tick`.
    `password` is the `password_digest` that the user must still have.
    """
    return _PROOF.pack(revision, expires_at, password, is_certificate) + user.encode()


def password_digest(password_hash: bytes) -> bytes:
    """Identifies a stored password hash. Each change of a password has a new salt, and therefore a new digest."""
    return sha256(password_hash).digest()


def is_proof(credential: bytes) -> bool:
    """Returns whether a credential is a proof, and not a token hash."""
    return len(credential) > _PROOF.size


def conditions_of(proof: bytes) -> tuple[bytes, bool]:
    """Returns the password digest in a proof, and whether the proof stands for a certificate."""
    fields = _PROOF.unpack_from(proof)
    return fields[2], fields[3]


def revision_of(proof: bytes) -> int:
    """Returns the auth revision in a proof, or 0 if the value is not tied to a revision."""
    if not is_proof(proof):
        return 0
    revision: int = _PROOF.unpack_from(proof)[0]
    return revision


@final
class Sessions:
    """The login sessions by token hash, ordered from least to most recently used."""

    __slots__ = ("_by_hash", "_by_user", "now")

    def __init__(self) -> None:
        self._by_hash: dict[bytes, Session] = {}
        self._by_user: dict[str, set[bytes]] = {}
        self.now = 0.0
        """The time of the last `tick`, or 0 before the first. Sessions created before then start at that first tick."""

    def __len__(self) -> int:
        return len(self._by_hash)

    def begin(self, hashed: bytes, user: str) -> None:
        """Creates a session for `user` under the token hash `hashed`."""
        if hashed in self._by_hash:
            self._remove(hashed)
        elif len(self._by_hash) >= MAX_SESSIONS:
            self._remove(next(iter(self._by_hash)))
        self._by_hash[hashed] = Session(user, self.now)
        self._by_user.setdefault(user, set()).add(hashed)

    def _remove(self, hashed: bytes) -> None:
        user = self._by_hash.pop(hashed).user
        self._by_user[user].remove(hashed)
        if not self._by_user[user]:
            del self._by_user[user]

    def user_of(self, hashed: bytes) -> str:
        """Returns the user of a token hash or proof, or "" if it has expired. Resets the session's idle time.

        A proof may have been revoked. Use `checks.identified_user` to grant access.
        """
        session = self._by_hash.pop(hashed, None)
        if session is None:
            return self._verified_user(hashed) if is_proof(hashed) else ""
        session.last_used = self.now
        self._by_hash[hashed] = session
        return session.user

    def _verified_user(self, proof: bytes) -> str:
        expires_at: float = _PROOF.unpack_from(proof)[1]
        return proof[_PROOF.size :].decode(errors="replace") if expires_at > self.now else ""

    def end(self, user: str) -> None:
        """Invalidates all sessions of `user`."""
        for hashed in self._by_user.pop(user, set()):
            del self._by_hash[hashed]

    def clear(self) -> None:
        """Invalidates all sessions."""
        self._by_hash.clear()
        self._by_user.clear()
        self.now = 0.0

    def items(self) -> list[tuple[bytes, str]]:
        """Returns (token hash, user) for every session."""
        return [(hashed, session.user) for hashed, session in self._by_hash.items()]

    def tick(self, now: float, idle_seconds: float) -> None:
        """Sets the current time, and expires sessions that have been idle for `idle_seconds`."""
        if not self.now:
            for session in self._by_hash.values():
                session.last_used = now
        self.now = now
        # One pass, because each new iterator over a dict first skips all items that were deleted from its front.
        idle: list[bytes] = []
        for hashed, session in self._by_hash.items():
            if now - session.last_used < idle_seconds:
                break
            idle.append(hashed)
        for hashed in idle:
            self._remove(hashed)
