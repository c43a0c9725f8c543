"""Signed auth tokens: JSON Web Tokens that are signed with a key that all members share.

A token is therefore valid on every member, also after a restart. It has one of two forms:

- etcd's form expires, and carries the auth revision at which its user logged in. It no longer grants access to keys
  once that revision has changed, and the client logs in again.
- A *lasting* token names the cluster and a digest of its user's password hash. It is valid until that password changes
  (docs/decisions/0015-login-lifetime.md).

A verified token is cached until it expires, because checking a signature takes as long as a read.
"""

from __future__ import annotations

import math
import re
import warnings
from collections.abc import Callable
from pathlib import Path
from time import monotonic, time
from typing import Any, Final

import jwt
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from raftkv_node.config.auth_token import AuthToken
from raftkv_node.store.auth.sessions import ANY_PASSWORD, encode_proof, hash_token, password_digest

MAX_CACHED_TOKENS: Final = 10_000
MAX_TOKEN_BYTES: Final = 8192
RELOAD_SECONDS: Final = 1.0
"""Interval at which the key files of lasting tokens are read again."""
_DIGEST: Final = re.compile(r"[0-9a-f]{64}")
_CURVES: Final = {"ES256": "secp256r1", "ES384": "secp384r1", "ES512": "secp521r1"}
_KEYS: Final[dict[str, tuple[str, tuple[type, ...]]]] = {
    "RS": ("RSA", (rsa.RSAPrivateKey, rsa.RSAPublicKey)),
    "PS": ("RSA", (rsa.RSAPrivateKey, rsa.RSAPublicKey)),
    "ES": ("elliptic curve", (ec.EllipticCurvePrivateKey, ec.EllipticCurvePublicKey)),
    "Ed": ("Ed25519", (ed25519.Ed25519PrivateKey, ed25519.Ed25519PublicKey)),
}
_OPTIONS: Final[Any] = {
    "verify_signature": True,
    **dict.fromkeys(("verify_aud", "verify_iss", "verify_iat", "verify_sub", "verify_jti"), False),
}
"""JWT validation options. As in etcd's library, the only claims checked are the not-before and expiry times."""


class SignedTokens:
    """Signs and verifies auth tokens. The constructor raises ``ValueError`` if the keys cannot be used."""

    def __init__(self, settings: AuthToken, *, wall: Callable[[], float] = time) -> None:
        self._settings = settings
        self._wall = wall
        self.cluster_id = 0
        """The cluster whose lasting tokens are valid. It is set once the member has an identity."""
        self._reload_at = 0.0
        self.reload_error = ""
        """The reason why the key files could not be used when they were last read, or empty."""
        warnings.filterwarnings("ignore", category=jwt.InsecureKeyLengthWarning)
        self._load(self._read_files())

    def _read_files(self) -> tuple[bytes, bytes]:
        is_shared = self._settings.method.startswith("HS")
        return _read(self._settings.private_key), _read(None if is_shared else self._settings.public_key)

    def _load(self, files: tuple[bytes, bytes]) -> None:
        private, public = _keys(self._settings, *files)
        weakness: str = public.Algorithm.check_key_length(public.prepared) or ""
        if weakness and self.is_lasting:  # Any user could search for the key offline, and then act as root.
            raise ValueError(f"the key is too short for ttl=password. {weakness}")
        self._files, self._private, self._public = files, private, public
        self.weakness = weakness
        """A warning about a key that is too short. Empty if the key is long enough."""
        self._cache: dict[bytes, tuple[bytes, float]] = {}
        """Cache of verified tokens. Each maps to its proof of identity and its expiry time."""
        self._last_signed: tuple[dict[str, str], str] = ({}, "")
        """The claims and the text of the last lasting token. Many clients of one user log in together."""

    def reload(self, now: float) -> bool:
        """Switches to a changed key of lasting tokens, and returns True if it did. Unusable files change nothing."""
        if not self.is_lasting or now < self._reload_at:
            return False
        self._reload_at, self.reload_error = now + RELOAD_SECONDS, ""
        try:
            if (files := self._read_files()) == self._files:
                return False
            self._load(files)
        except ValueError as error:
            self.reload_error = str(error)
        return not self.reload_error

    @property
    def is_lasting(self) -> bool:
        """Whether this member issues and accepts lasting tokens."""
        return self._settings.is_lasting

    @property
    def signs(self) -> bool:
        """Whether this member has a signing key. Without one, it only verifies tokens that are issued elsewhere."""
        return self._private is not None

    def sign(self, user: str, revision: int) -> str:
        """Returns a new token for `user` at the auth revision `revision`."""
        claims = {"username": user, "revision": revision, "exp": int(self._wall() + self._settings.seconds)}
        return str(jwt.encode(claims, self._private))

    def sign_lasting(self, user: str, password_hash: bytes) -> str:
        """Returns a token that is valid while `user` has the stored hash `password_hash`."""
        claims = {"sub": user, "cluster": f"{self.cluster_id:x}", "password": password_digest(password_hash).hex()}
        if self._last_signed[0] != claims:
            self._last_signed = claims, str(jwt.encode(claims, self._private))
        return self._last_signed[1]

    def proof_of(self, token: bytes, now: float | None = None) -> bytes:
        """Returns a token's proof of identity in the format of `store.sessions`, or only its hash if it is invalid."""
        now = monotonic() if now is None else now
        cached = self._cache.get(token)
        if cached is not None and cached[1] > now:
            return cached[0]
        self._cache.pop(token, None)
        verified = self._verify(token, now)
        if verified is None:
            return hash_token(token)
        if len(self._cache) >= MAX_CACHED_TOKENS:
            del self._cache[next(iter(self._cache))]
        self._cache[token] = verified
        return verified[0]

    def _verify(self, token: bytes, now: float) -> tuple[bytes, float] | None:
        if len(token) > MAX_TOKEN_BYTES or b"." not in token:  # A simple token must not cost a failed parse.
            return None
        try:
            claims: dict[str, Any] = jwt.decode(token, self._public, options=_OPTIONS)
        except (jwt.PyJWTError, ValueError, TypeError, OverflowError, RecursionError):
            return None  # the token is untrusted input
        if self.is_lasting and "username" not in claims:
            return self._lasting_proof(claims)
        user: Any = claims.get("username")
        revision: Any = claims.get("revision")
        if not isinstance(user, str) or not user or not _is_count(revision):
            return None
        expires_at = now + int(claims["exp"]) - self._wall() if "exp" in claims else math.inf
        return encode_proof(user, int(revision), expires_at), expires_at

    def _lasting_proof(self, claims: dict[str, Any]) -> tuple[bytes, float] | None:
        user, digest = claims.get("sub"), claims.get("password")
        if claims.get("cluster") != f"{self.cluster_id:x}" or not isinstance(user, str):
            return None
        if not isinstance(digest, str) or not _DIGEST.fullmatch(digest) or bytes.fromhex(digest) == ANY_PASSWORD:
            return None
        return encode_proof(user, password=bytes.fromhex(digest)), math.inf


def _is_count(value: Any) -> bool:
    return type(value) in (int, float) and 0 <= value < 1 << 64


def _keys(settings: AuthToken, secret: bytes, public_text: bytes) -> tuple[Any, Any]:
    """Parses the key files' contents. Returns the signing key, which may be None, and the verification key."""
    if settings.method.startswith("HS"):
        if not secret:
            raise ValueError(f"{settings.private_key} is empty")
        try:
            shared = jwt.Key.load(secret, settings.method)
        except jwt.InvalidKeyError:
            raise ValueError(
                f"{settings.private_key} contains an asymmetric key, but {settings.method} requires a shared secret"
            ) from None
        return shared, shared
    private = (
        _check_key_type(settings, settings.private_key, _private_key(settings.private_key, secret)) if secret else None
    )
    public = None
    if settings.public_key is not None:
        public = _check_key_type(settings, settings.public_key, _public_key(settings.public_key, public_text))
    if private is None:
        if public is None:
            raise ValueError(f"{settings.private_key} is empty")
        return None, jwt.Key.load(public, settings.method)
    if public is not None and public != private.public_key():
        raise ValueError(f"{settings.public_key} is not the public key of {settings.private_key}")
    return jwt.Key.load(private, settings.method), jwt.Key.load(private.public_key(), settings.method)


def _read(path: Path | None) -> bytes:
    if path is None:
        return b""
    try:
        return path.read_bytes()
    except OSError as error:
        raise ValueError(f"{path} cannot be read: {error.strerror}") from None


def _private_key(path: Path | None, text: bytes) -> Any:
    try:
        return serialization.load_pem_private_key(text, password=None)
    except TypeError:
        raise ValueError(f"the private key in {path} is encrypted") from None
    except (ValueError, UnsupportedAlgorithm):
        raise ValueError(f"{path} contains no PEM private key") from None


def _public_key(path: Path | None, text: bytes) -> Any:
    try:
        if b"BEGIN CERTIFICATE" in text:
            return x509.load_pem_x509_certificate(text).public_key()
        return serialization.load_pem_public_key(text)
    except (ValueError, UnsupportedAlgorithm):
        raise ValueError(f"{path} contains no PEM public key or certificate") from None


def _check_key_type(settings: AuthToken, path: Path | None, loaded: Any) -> Any:
    """Returns the key `loaded` if it suits the signing method. Raises ValueError otherwise."""
    name, kinds = _KEYS[settings.method[:2]]
    curve = _CURVES.get(settings.method)
    if not isinstance(loaded, kinds):
        raise ValueError(f"the key in {path} is not an {name} key, which {settings.method} requires")
    key: Any = loaded
    if curve is not None and key.curve.name != curve:
        raise ValueError(f"the key in {path} uses the curve {key.curve.name}, but {settings.method} requires {curve}")
    return key
