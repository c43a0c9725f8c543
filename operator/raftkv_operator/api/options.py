"""Settings of the nodes as flags: those that are fields of ``spec.options``, and ``spec.options.extraArgs``.

A node that finds a flag that it does not know, or a value that it cannot use, ends; so all are checked here, before any
member restarts for them. The operator may not import the node: what its flags take is repeated below, and a test holds
the two together.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Self

from raftkv_operator.api.quantities import quantity, whole_bytes
from raftkv_operator.api.versions import older

RELEASE: Final = "0.3.0"
"""Of the flags below. What a later one takes its nodes know better."""
_LARGEST_SHARE: Final = (3, 8)
"""Of the log buffer that one request may take."""

_WHOLE: Final = r"0*[1-9][0-9]*"
_DURATION: Final = r"([0-9]+(\.[0-9]+)?(us|ms|s|m|h))+"
_BOOLEAN: Final = r"(?i:1|t|true|0|f|false)"
_GATE: Final = f"[A-Za-z0-9]+={_BOOLEAN}"
_PREFIX: Final = r"([ -#%-+\--\[\]-~]|\\\\|\\x[0-9a-fA-F]{2}){1,256}"
"""No dollar sign: Kubernetes would put a variable in its place."""
EXTRA: Final[Mapping[str, tuple[str, str, str]]] = {
    "auth-token": ("simple", "simple (signed tokens need key files, which no pod has)", "0.2.0"),
    "auth-token-ttl": (_WHOLE, "a number of seconds", "0.2.0"),
    "bcrypt-cost": (r"[4-9]|[12][0-9]|3[01]", "a number from 4 to 31", "0.2.0"),
    "compact-hash-check-enabled": (_BOOLEAN, "true or false", "0.2.0"),
    "compact-hash-check-time": (_DURATION, "a duration such as 1m", "0.2.0"),
    "corrupt-check-time": (f"0|{_DURATION}", "a duration such as 1h", "0.2.0"),
    "feature-gates": (f"{_GATE}(,{_GATE})*", "gates with commas, such as InitialCorruptCheck=true", "0.2.0"),
    "initial-corrupt-check": (_BOOLEAN, "true or false", "0.2.0"),
    "log-format": ("text|json", "text or json", "0.1.0"),
    "max-learners": (_WHOLE, "a whole number above 0", "0.1.0"),
    "metrics-prefixes": (
        f"{_PREFIX}(,{_PREFIX}){{0,49}}",
        r"at most 50 prefixes of keys, with commas, and what is not ASCII as \xNN",
        "0.2.0",
    ),
    "pre-vote": (_BOOLEAN, "true or false", "0.1.0"),
    "strict-reconfig-check": (_BOOLEAN, "true or false", "0.1.0"),
    "watch-progress-notify-interval": (f"0|{_DURATION}", "a duration such as 10m", "0.2.0"),
}
"""What ``extraArgs`` may have: the form of its value, the same in words, and the release that brought it."""
SWITCHES: Final = frozenset(name for name, (form, _, _) in EXTRA.items() if form == _BOOLEAN)
"""Those that mean true without a value."""
_FORMER: Final[Mapping[str, str]] = {
    f"experimental-{name}": name
    for name in (
        "compact-hash-check-enabled",
        "compact-hash-check-time",
        "corrupt-check-time",
        "initial-corrupt-check",
        "watch-progress-notify-interval",
    )
}
"""The names that etcd had for some of them before, which a node takes as well."""
_WITHOUT_EFFECT: Final = frozenset({"snapshot-count"})
"""Flags of etcd that a node takes and does nothing for: nobody restarts for them."""
FIELDS: Final[Mapping[str, str]] = {
    "adr-drain-interval": "logBuffer.drain.interval",
    "adr-drain-size": "logBuffer.drain.size",
    "adr-path": "logBuffer.source",
    "adr-size": "logBuffer.size",
    "auto-compaction-mode": "options.autoCompaction.mode",
    "auto-compaction-retention": "options.autoCompaction.retention",
    "client-tls": "tls.clients",
    "election-timeout": "consensus.electionTimeout",
    "finalize-upgrade-after": "upgrade.finalizeAfter",
    "heartbeat-interval": "consensus.heartbeatInterval",
    "log-level": "options.logLevel",
    "log-retention-bytes": "options.logRetention.size",
    "log-retention-entries": "options.logRetention.entries",
    "max-request-bytes": "options.maxRequestBytes",
    "max-txn-ops": "options.maxTxnOperations",
    "metrics-tls": "tls",
    "minimum-durability": "logBuffer.minimumDurability",
    "peer-tls": "tls",
    "quota-backend-bytes": "options.quotaBackendBytes",
}
"""Flags that have a field of their own."""
RESERVED: Final = frozenset(
    {
        "auto-tls",
        "cipher-suites",
        "client-cert-allowed-hostname",
        "client-cert-file",
        "client-crl-file",
        "client-key-file",
        "enable-grpc-gateway",
        "grpc-keepalive-interval",
        "grpc-keepalive-min-time",
        "grpc-keepalive-timeout",
        "listen-client-http-urls",
        "max-concurrent-streams",
        "metrics-client-cert-auth",
        "peer-auto-tls",
        "peer-cert-allowed-cn",
        "peer-cert-allowed-hostname",
        "peer-client-cert-file",
        "peer-client-key-file",
        "peer-crl-file",
        "self-signed-cert-validity",
        "tls-max-version",
        "tls-min-version",
    }
)
"""Flags that ``extraArgs`` refuses for every version, in addition to those that the CRD rejects."""


@dataclass(frozen=True, slots=True)
class NodeOptions:
    """Flags by name, without the dashes; only what the user has set."""

    flags: Mapping[str, str] = field(default_factory=dict)
    complaint: str = ""
    """Why a node would not start with them, in a sentence; empty if it would."""

    @classmethod
    def parse(cls, spec: Mapping[str, Any], version: str) -> Self:
        """From a whole validated ``spec``, for nodes of this version."""
        options: Mapping[str, Any] = spec.get("options", {})
        retention: Mapping[str, Any] = options.get("logRetention", {})
        flags: dict[str, str] = {}
        for flag, group, name, written in _OWN:
            given = (retention if group else options).get(name)
            if given is not None:
                flags[flag] = written(given)
        complaint = _too_large(flags, spec)
        for argument in options.get("extraArgs", ()):
            name, _, value = argument.removeprefix("--").partition("=")
            name = _FORMER.get(name, name)
            if name in _WITHOUT_EFFECT:
                continue
            if "=" not in argument and name in SWITCHES:
                value = "true"
            complaint = complaint or _complaint(name, value, version)
            flags[name] = value
        return cls(flags, complaint)

    def variables(self) -> dict[str, str]:
        """As variables of a node: it ignores those that it does not know, so that a release can be taken back."""
        return {f"RAFTKV_{name.replace('-', '_').upper()}": value for name, value in sorted(self.flags.items())}


_OWN: Final[tuple[tuple[str, bool, str, Callable[[Any], str]], ...]] = (
    ("max-request-bytes", False, "maxRequestBytes", lambda value: str(whole_bytes(value))),
    ("max-txn-ops", False, "maxTxnOperations", str),
    ("log-level", False, "logLevel", str),
    ("log-retention-entries", True, "entries", str),
    ("log-retention-bytes", True, "size", lambda value: str(whole_bytes(value))),
)
"""Flag, whether its field is in ``options.logRetention``, the field, and how its value is written."""


def _too_large(flags: Mapping[str, str], spec: Mapping[str, Any]) -> str:
    part, of = _LARGEST_SHARE
    buffer: Mapping[str, Any] = spec.get("logBuffer", {})
    size = buffer.get("size", "64Mi") if "source" in buffer else "64Mi"
    if int(flags.get("max-request-bytes", 0)) <= quantity(size) * part // of:
        return ""
    return f"options.maxRequestBytes is more than three eighths of the log buffer ({size})"


def _complaint(name: str, value: str, version: str) -> str:
    if name in FIELDS:
        return f"options.extraArgs: --{name} is set by {FIELDS[name]}"
    if name in RESERVED:
        return f"options.extraArgs: --{name} is no flag that can be set here"
    if name not in EXTRA:
        return "" if older(RELEASE, version) else f"options.extraArgs: --{name} is no flag that can be set here"
    form, words, since = EXTRA[name]
    if re.fullmatch(form, value) is None:
        return f"options.extraArgs: --{name} takes {words}, not {value or 'nothing'}"
    return f"options.extraArgs: version {version} has no --{name}" if older(version, since) else ""
