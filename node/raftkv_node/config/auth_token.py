"""Parses ``--auth-token``, which uses etcd's syntax to select the type of token that authenticated users receive.

``simple`` selects random tokens, which the cluster stores. ``jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=10m``
selects signed tokens that contain the user's name (see ``server/auth/signed_tokens.py``). With ``ttl=password``, which
etcd lacks, they last as long as that user's password.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftkv_node.util.suggestions import did_you_mean
from raftkv_node.util.units import parse_duration

METHODS: Final = (
    *("HS256", "HS384", "HS512"),
    *("RS256", "RS384", "RS512"),
    *("PS256", "PS384", "PS512"),
    *("ES256", "ES384", "ES512"),
    "EdDSA",
)
"""The supported JWT signing methods. etcd's JWT library also has ``none``, which is omitted because it does not
sign."""
OPTIONS: Final = ("sign-method", "pub-key", "priv-key", "ttl")
DEFAULT_SECONDS: Final = 300.0


@dataclass(frozen=True)
class AuthToken:
    """The parsed value of ``--auth-token``: simple tokens, or the JWT signing method, keys and TTL."""

    method: str = ""
    """The JWT signing method, or empty for simple tokens."""
    public_key: Path | None = None
    private_key: Path | None = None
    seconds: float = DEFAULT_SECONDS
    """The lifetime of a signed token."""
    unknown: tuple[str, ...] = ()
    """The names of unrecognized options. As in etcd, they are accepted and have no effect."""
    is_lasting: bool = False
    """Whether a signed token lasts until its user's password changes. `seconds` then has no effect."""

    def warning(self) -> str:
        """Returns the warning about the unrecognized options, with a suggestion for each likely misspelling."""
        known = OPTIONS if self.method else ()
        return " ".join(f"Unknown option {name}{did_you_mean(name, known) or '.'}" for name in self.unknown)


def parse_auth_token(text: str) -> AuthToken:
    """Parses the value of ``--auth-token``. Raises `ValueError` with a message for the user if it is invalid."""
    kind, *rest = text.split(",")
    options: dict[str, str] = {}
    for part in rest:
        name, separator, value = part.partition("=")
        if not separator or "=" in value:
            raise ValueError(f"{part!r} is not of the form name=value")
        if name in options:
            raise ValueError(f"{name} is given twice")
        options[name] = value
    if kind == "simple":
        return AuthToken(unknown=tuple(options))
    if kind != "jwt":
        raise ValueError(f"{kind!r} is neither simple nor jwt")
    method = options.get("sign-method", "")
    if method not in METHODS:
        raise ValueError(f"sign-method is {method!r}, but must be one of {', '.join(METHODS)}")
    is_lasting = options.get("ttl") == "password"
    seconds = parse_duration(options["ttl"]) if options.get("ttl") and not is_lasting else DEFAULT_SECONDS
    if seconds < 1:
        raise ValueError("ttl is less than a second")
    files = {name: Path(options[name]) for name in ("pub-key", "priv-key") if options.get(name)}
    if not files:
        raise ValueError("jwt requires priv-key, or pub-key if tokens are issued elsewhere")
    if method.startswith("HS") and "priv-key" not in files:
        raise ValueError(f"{method} requires priv-key, a file that contains the shared secret")
    unknown = tuple(name for name in options if name not in OPTIONS)
    return AuthToken(method, files.get("pub-key"), files.get("priv-key"), seconds, unknown, is_lasting)
