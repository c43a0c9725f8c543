"""The auth token that all calls of a client share.

A member checks one password at a time, and a wrong password always costs a full check. While a mounted Secret lags
behind a new password, a login for each request would therefore delay the logins of other applications. Calls share one
login instead, and rejected credentials are sent again only after a delay. Changed credentials are sent at once.

No lock guards this state. A race between two threads costs only a second login.
"""

from __future__ import annotations

import math
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TypeAlias

from raftkv_client.errors import PermissionDenied, error_of
from raftkv_client.steps import Failure, Flow, Wait

Credentials: TypeAlias = tuple[str, str]
"""A user name and a password."""

SHARED_LOGIN_SECONDS = 1.0
"""Age of a login at which a waiting call starts another. The first may be stuck on a lost member, or have lost its
thread in a fork."""
MIN_REJECTION_SECONDS = 0.5
"""Time for which rejected credentials are not sent again. It doubles with each rejection."""
MAX_REJECTION_SECONDS = 4.0

_OLD_AUTH_REVISION = "revision of auth store is old"
_TOKEN_ERRORS = ("invalid auth token", _OLD_AUTH_REVISION, "user name is empty")
"""Errors for a missing or outdated auth token. The request had no effect."""
_AUTH_DISABLED = "authentication is not enabled"
_WRONG_PASSWORD = "authentication failed"


@dataclass(frozen=True, slots=True)
class _Rejection:
    """Credentials that a member has rejected, and the time until which they are not sent again."""

    credentials: Credentials = field(repr=False)
    failure: Failure
    seconds: float
    until: float


class Login:
    """Obtains a token, and decides which errors a new token can resolve."""

    def __init__(self, user: str | None, password: str | None) -> None:
        if (user is None) != (password is None):
            raise ValueError("user and password must be set together")
        self._credentials = None if user is None or password is None else (user, password)
        self.read_credentials: Callable[[], Credentials] | None = None
        """If set, each login calls it for the user and the password. A rejected login may then succeed later."""
        self._token: str | None = None
        """The token, or an empty string if the cluster needs none. None means that the next call logs in."""
        self._token_user = ""
        self._shared_until = -math.inf
        """Time until which calls wait for the newest login in flight."""
        self._listeners: set[Callable[[], object]] = set()
        self._rejection: _Rejection | None = None
        self.last_failure: Failure | None = None
        """The latest failure of a login that is being retried. A waiting call reports it at its own deadline."""

    def token(self, authenticate: Callable[[Credentials], Flow[str]], deadline: float) -> Flow[str]:
        """Returns the token, or an empty string if none is needed. Raises Error if the login fails or times out."""
        while (token := self._token) is None:
            if not (credentials := self.read_credentials() if self.read_credentials else self._credentials):
                return ""
            now, rejection = time.monotonic(), self._rejection
            if now < self._shared_until:
                yield from self._wait(deadline)
            elif rejection and rejection.credentials == credentials and now < rejection.until:
                raise error_of(rejection.failure)
            elif self._token is None:  # Another thread may have logged in while this one read the files.
                return (yield from self._log_in(authenticate, credentials))
        return token

    def _wait(self, deadline: float) -> Flow[None]:
        """Waits until a login has finished, or until the newest one is too old to be shared."""
        now, until = time.monotonic(), self._shared_until
        if now >= deadline:
            raise error_of(self.last_failure or Failure("DEADLINE_EXCEEDED", "timed out waiting for the login"))
        yield Wait(self._listeners, lambda: self._shared_until != until, max(0.0, min(until, deadline) - now))

    def _log_in(self, authenticate: Callable[[Credentials], Flow[str]], credentials: Credentials) -> Flow[str]:
        until = self._shared_until = time.monotonic() + SHARED_LOGIN_SECONDS
        try:
            try:
                token = yield from authenticate(credentials)
            except Failure as failure:
                if _WRONG_PASSWORD in failure.text:
                    self._record_rejection(credentials, failure)
                if _AUTH_DISABLED not in failure.text:
                    raise error_of(failure) from None
                token = ""
            self._token_user, self._token = credentials[0], token
            self._rejection = self.last_failure = None
            return token
        finally:  # After a timeout or a cancellation, a waiting call takes over.
            if self._shared_until == until:
                self._shared_until = -math.inf
            for listener in self._listeners.copy():
                listener()

    def _record_rejection(self, credentials: Credentials, failure: Failure) -> None:
        earlier, seconds = self._rejection, MIN_REJECTION_SECONDS
        if earlier and earlier.credentials == credentials:
            seconds = min(2 * earlier.seconds, MAX_REJECTION_SECONDS)
        until = time.monotonic() + seconds * random.uniform(0.75, 1)
        self._rejection = _Rejection(credentials, Failure(failure.code, failure.text), seconds, until)

    def should_retry(self, text: str, token: str) -> bool:
        """Returns whether another token can resolve the error `text`. If so, it discards the rejected `token`."""
        if self._credentials is None and self.read_credentials is None:
            return _OLD_AUTH_REVISION in text  # A client certificate authenticates each attempt.
        # A user's roles may be revoked before the user is deleted, and its token stays valid in between.
        is_former_user = "permission denied" in text and self._is_of_former_user(token)
        if not (is_former_user or any(fragment in text for fragment in _TOKEN_ERRORS)):
            return False
        if self._token == token:
            self._token = None
        return True

    def _is_of_former_user(self, token: str) -> bool:
        """Returns whether the Secret may name another user than the one who got `token`."""
        if self.read_credentials is None:
            return False
        try:
            return token != self._token or self.read_credentials()[0] != self._token_user
        except PermissionDenied:  # The Secret is unreadable.
            return False

    def may_succeed_later(self, failure: Failure) -> bool:
        """Returns whether a login has failed with credentials that an update of the Secret can replace."""
        is_unreadable = failure.code == "UNAUTHENTICATED"
        return self.read_credentials is not None and (is_unreadable or _WRONG_PASSWORD in failure.text)
