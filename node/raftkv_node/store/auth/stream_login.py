"""The login with which a stream was opened. The stream is closed when that login is revoked."""

from __future__ import annotations

from typing import NamedTuple

from raftkv_node.store.auth.checks import identified_user
from raftkv_node.store.auth.sessions import conditions_of, encode_proof, is_proof, password_digest
from raftkv_node.store.auth.state import AuthState


class StreamLogin(NamedTuple):
    """The condition for a stream to stay open. As in etcd, the expiry of its token is not part of it."""

    proof: bytes
    """A proof that is valid until the login is revoked. Empty if the token arrived while auth was disabled."""
    is_signed: bool = False
    """Whether the login also depends on the key that signs tokens."""


def stream_login(accounts: AuthState, credential: bytes) -> StreamLogin | None:
    """Returns the login of a stream that opens now, or None if it has no valid token and no certificate."""
    if is_proof(credential) and conditions_of(credential)[1]:
        return StreamLogin(credential)
    if not accounts.enabled:
        return StreamLogin(b"") if credential else None
    name = identified_user(accounts, credential)
    if not name:
        return None
    password_hash = accounts.users[name].password if name in accounts.users else b""
    return StreamLogin(encode_proof(name, password=password_digest(password_hash)), is_proof(credential))
