"""Translates ``spec.audit`` into member flags."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

MAX_PREFIX_BYTES: Final = 256
_PREFIX_FLAGS: Final = {"writePrefixes": "audit-write-prefixes", "readPrefixes": "audit-read-prefixes"}
_ESCAPED: Final = b"\\,$"
"""Bytes with a meaning in a flag's value, or in a container's environment, where Kubernetes expands ``$(NAME)``."""


def audit_flags(spec: Mapping[str, Any]) -> dict[str, str]:
    """Returns the flags for ``spec.audit``. Members write to standard output, which the kubelet rotates."""
    audit = _enabled_audit(spec)
    if audit is None:
        return {}
    prefixes = {flag: ",".join(map(_escaped, audit[name])) for name, flag in _PREFIX_FLAGS.items() if audit.get(name)}
    return {"audit-log-path": "stdout", **prefixes}


def audit_error(spec: Mapping[str, Any]) -> str:
    """Returns why members cannot apply ``spec.audit``, or an empty string if they can."""
    audit = _enabled_audit(spec)
    if audit is None:
        return ""
    for name in _PREFIX_FLAGS:
        if any(len(prefix.encode()) > MAX_PREFIX_BYTES for prefix in audit.get(name, ())):
            return f"audit.{name}: a prefix is longer than {MAX_PREFIX_BYTES} bytes in UTF-8. Shorten it"
    return ""


def _enabled_audit(spec: Mapping[str, Any]) -> Mapping[str, Any] | None:
    audit: Mapping[str, Any] | None = spec.get("audit")
    return audit if audit is not None and audit.get("enabled", True) else None


def _escaped(prefix: str) -> str:
    return "".join(
        chr(byte) if 0x20 < byte < 0x7F and byte not in _ESCAPED else f"\\x{byte:02x}" for byte in prefix.encode()
    )
