"""The auth state: users, roles and their permissions.

User and role objects are never modified, only replaced. The state is persisted (`docs/formats/backend.md`) and changes
only through log commands (`auth.apply`).
"""

from __future__ import annotations

from struct import Struct
from typing import Final, final

from raftkv_node.pb import auth_pb2
from raftkv_node.store.auth.permissions import UserPermissions
from raftkv_node.store.auth.sessions import Sessions
from raftkv_node.store.backend.chunk import Chunk

ROOT: Final = "root"
"""The name of the role that has all permissions, and of the user that must have this role."""

STATE_KEY: Final = b"s"
ENABLED_KEY: Final = b"e"
"""The key of a record that exists only while authentication is enabled."""
USER_TAG: Final = b"u"
ROLE_TAG: Final = b"r"
"""`USER_TAG` and `ROLE_TAG` are prefixed to a name to form the key of its record."""
STATE: Final = Struct(">Q")
"""The encoding of the auth revision."""


@final
class AuthState:
    """All users, roles and login sessions. Only the apply thread modifies them."""

    __slots__ = ("enabled", "permissions_cache", "revision", "roles", "sessions", "users")

    def __init__(self) -> None:
        self.revision = 1
        """The auth revision, which is incremented on each change, as in etcd."""
        self.users: Final[dict[str, auth_pb2.User]] = {}
        """Users by name. Passwords are bcrypt hashes. An empty hash never matches."""
        self.roles: Final[dict[str, auth_pb2.Role]] = {}
        self.enabled = False
        """Whether authentication is enabled, so that users must log in and permissions are enforced."""
        self.sessions: Final = Sessions()
        self.permissions_cache: dict[str, UserPermissions] = {}
        """Cache of permissions by user name. Every change replaces the dict, so a holder can detect that it is
        stale."""

    def permissions(self, name: str) -> UserPermissions | None:
        """Returns the combined permissions of a user's roles, or None if the user does not exist."""
        cached = self.permissions_cache.get(name)
        if cached is not None:
            return cached
        user = self.users.get(name)
        if user is None:
            return None
        roles = [self.roles[role] for role in user.roles if role in self.roles]
        granted = [permission for role in roles for permission in role.keyPermission]
        cached = self.permissions_cache[name] = UserPermissions(ROOT in user.roles, granted)
        return cached

    # Mutations. Each is recorded in the chunk. The command then calls `bump` once to advance the auth revision.

    def put_user(self, user: auth_pb2.User, chunk: Chunk) -> None:
        """Creates or replaces a user."""
        self.users[user.name.decode()] = user
        _persist(USER_TAG + user.name, user.SerializeToString(deterministic=True), chunk)

    def delete_user(self, name: str, chunk: Chunk) -> None:
        """Deletes an existing user."""
        del self.users[name]
        _persist(USER_TAG + name.encode(), None, chunk)

    def put_role(self, role: auth_pb2.Role, chunk: Chunk) -> None:
        """Creates or replaces a role."""
        self.roles[role.name.decode()] = role
        _persist(ROLE_TAG + role.name, role.SerializeToString(deterministic=True), chunk)

    def delete_role(self, name: str, chunk: Chunk) -> None:
        """Deletes an existing role."""
        del self.roles[name]
        _persist(ROLE_TAG + name.encode(), None, chunk)

    def enable(self, enabled: bool, chunk: Chunk) -> None:
        """Enables or disables authentication, and clears all login sessions."""
        self.enabled = enabled
        self.permissions_cache = {}
        self.sessions.clear()
        _persist(ENABLED_KEY, b"\1" if enabled else None, chunk)

    def bump(self, chunk: Chunk) -> None:
        """Increments the auth revision and invalidates the cached permissions."""
        self.permissions_cache = {}
        self.revision += 1
        _persist(STATE_KEY, STATE.pack(self.revision), chunk)

    def stored_keys(self) -> list[bytes]:
        """Returns the backend keys of all auth records."""
        names = [USER_TAG + user.name for user in self.users.values()]
        names += [ROLE_TAG + role.name for role in self.roles.values()]
        return [STATE_KEY, ENABLED_KEY, *names]

    def restore(self, key: bytes, value: bytes) -> None:
        """Loads one stored auth record. Raises `ValueError`, `struct.error` or `DecodeError` if it is malformed."""
        tag, name = key[:1], key[1:].decode()
        if key == STATE_KEY:
            (self.revision,) = STATE.unpack(value)
        elif key == ENABLED_KEY:
            self.enabled = True
        elif tag == USER_TAG:
            self.users[name] = auth_pb2.User.FromString(value)
        elif tag == ROLE_TAG:
            self.roles[name] = auth_pb2.Role.FromString(value)
        else:
            raise ValueError("an auth record has an unknown key prefix")

    def keep_sessions(self, previous: AuthState) -> None:
        """Copies login sessions from `previous`, the auth state that this one replaces, for example after a snapshot.

        A session is kept if its user still exists with the same password.
        """
        if self.enabled:
            for hashed, name in previous.sessions.items():
                user = self.users.get(name)
                if user is not None and user.password == previous.users[name].password:
                    self.sessions.begin(hashed, name)


def _persist(key: bytes, value: bytes | None, chunk: Chunk) -> None:
    if chunk.accounts is None:
        chunk.accounts = {}
    chunk.accounts[key] = value
    chunk.record_bytes += len(key) + len(value or b"")
