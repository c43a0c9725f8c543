"""Parsers for the values of settings. Each raises ValueError with a message that quotes the value."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from raftkv_node.util.key_text import key_text, text_key
from raftkv_node.util.suggestions import did_you_mean
from raftkv_node.util.units import parse_duration

MOST_PREFIXES = 50
PREFIX_MAX_BYTES = 256
"""Limits for --metrics-prefixes. Each prefix is a time series and appears in every scrape response."""

_SIZE_UNITS = {"": 1, "k": 1000, "m": 1000**2, "g": 1000**3, "Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "Ti": 1 << 40}
_MAX_STREAMS = (1 << 32) - 1
_LOG_LEVELS = {"": "info", "warning": "warn", "dpanic": "error", "panic": "error", "fatal": "error"}
"""Other names of the four log levels. The reason for an exit is logged at level error, so no level hides it."""
_CIPHER_SUITES = (
    *("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"),
    *(
        f"TLS_{exchange}_WITH_{cipher}"
        for exchange in ("RSA", "ECDHE_RSA", "ECDHE_ECDSA")
        for cipher in (
            *("AES_128_GCM_SHA256", "AES_256_GCM_SHA384"),
            *("AES_128_CBC_SHA", "AES_128_CBC_SHA256", "AES_256_CBC_SHA", "RC4_128_SHA"),
        )
    ),
    *(f"TLS_ECDHE_{key}_WITH_CHACHA20_POLY1305{end}" for key in ("RSA", "ECDSA") for end in ("", "_SHA256")),
    *("TLS_RSA_WITH_3DES_EDE_CBC_SHA", "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA"),
)
"""The names that etcd accepts."""


def size(text: str) -> int:
    """Parses a size such as ``64Mi``, ``100m`` or a plain number, and returns it in bytes."""
    match = re.fullmatch(r"(\d+)(Ki|Mi|Gi|Ti|k|m|g|)", text.strip())
    if match is None:
        raise ValueError(f"{text!r} is not a size such as 64Mi")
    return int(match[1]) * _SIZE_UNITS[match[2]]


def size_or_auto(text: str) -> int | None:
    """Parses a size, or ``auto``, for which it returns None."""
    return None if text == "auto" else size(text)


def numbers_by_user(text: str) -> dict[str, int]:
    """Parses a list of the form ``alice=3,bob=1``."""
    return _by_user(text, r"[1-9][0-9]{0,6}", "USER=NUMBER, with a number from 1 to 9999999")


def sizes_by_user(text: str) -> dict[str, int]:
    """Parses a list of the form ``alice=1Mi,bob=4096``."""
    return _by_user(text, r"[1-9][0-9]{0,14}[A-Za-z]*", "USER=SIZE, with a size above 0 such as 1Mi")


def _by_user(text: str, pattern: str, form: str) -> dict[str, int]:
    numbers: dict[str, int] = {}
    for part in names(text):
        user, _, number = part.rpartition("=")
        if not user or not re.fullmatch(pattern, number):
            raise ValueError(f"{part!r} is not of the form {form}")
        if user in numbers:
            raise ValueError(f"the user {user!r} is listed twice")
        numbers[user] = size(number)
    return numbers


def integer(text: str) -> int:
    try:
        return int(text)
    except ValueError:
        raise ValueError(f"{text!r} is not a whole number") from None


def positive(text: str) -> int:
    number = integer(text)
    if number <= 0:
        raise ValueError(f"{text!r} is not a positive number")
    return number


def bcrypt_cost(text: str) -> int:
    cost = integer(text) or 10  # As in etcd, 0 selects the default.
    if not 4 <= cost <= 31:
        raise ValueError(f"{text!r} is not a number from 4 to 31")
    return cost


def duration_or_never(text: str) -> float | None:
    return None if text == "never" else parse_duration(text)


def retention(text: str) -> int | float:
    """Parses --auto-compaction-retention.

    A plain number is returned as an int, whose unit depends on the compaction mode. A duration is returned as a float,
    in seconds. Callers distinguish the two by type.
    """
    if not text:
        return 0
    if text.isascii() and text.isdigit():
        return int(text)
    try:
        return parse_duration(text)
    except ValueError:
        raise ValueError(f"{text!r} is neither a whole number nor a duration such as 1h") from None


def progress_interval(text: str) -> float:
    """Parses the watch progress interval into seconds. As in etcd, 0 means 10 minutes and the minimum is 100 ms."""
    seconds = parse_duration(text)
    return max(seconds, 0.1) if seconds else 600.0


def boolean(text: str) -> bool:
    if text.lower() in ("1", "t", "true"):
        return True
    if text.lower() in ("0", "f", "false"):
        return False
    raise ValueError(f"{text!r} is neither true nor false")


def feature_gates(text: str) -> dict[str, bool]:
    """Parses a list of feature gates of the form ``A=true,B=false``."""
    gates = {}
    for part in filter(None, text.split(",")):
        name, separator, value = part.partition("=")
        if not separator:
            raise ValueError(f"{part!r} is not of the form name=true")
        gates[name.strip()] = boolean(value.strip())
    return gates


def names(text: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in text.split(",") if part.strip())


def choice(*choices: str, **spellings: str) -> Callable[[str], str]:
    """Returns a parser that accepts one of `choices`. `spellings` maps alternative spellings to those choices."""

    def parse(text: str) -> str:
        text = spellings.get(text, text)
        if text not in choices:
            raise ValueError(f"{text!r} is not one of {', '.join(choices)}")
        return text

    return parse


def prefixes(text: str) -> tuple[bytes, ...]:
    """Parses a comma-separated list of key prefixes. A comma within a prefix is written ``\\x2c``."""
    found = tuple(dict.fromkeys(text_key(part) for part in text.split(",") if part))
    if len(found) > MOST_PREFIXES:
        raise ValueError(f"{len(found)} prefixes exceed the maximum of {MOST_PREFIXES}")
    for prefix in found:
        if len(prefix) > PREFIX_MAX_BYTES:
            raise ValueError(f"the prefix {key_text(prefix[:40])}... is longer than {PREFIX_MAX_BYTES} bytes")
    return found


def cluster_id(text: str) -> str:
    """Parses a cluster ID and returns it in display form: hexadecimal, without leading zeros."""
    if not text:
        return ""
    try:
        return f"{int(text, 16):x}"
    except ValueError:
        raise ValueError(f"{text!r} is not a cluster ID such as 6d24bc3b08291d99") from None


def resolver(text: str) -> str:
    if text == "dns" or (text.startswith("hosts-file:") and len(text) > len("hosts-file:")):
        return text
    raise ValueError(f"{text!r} is neither dns nor hosts-file:PATH")


def optional_path(text: str) -> Path | None:
    """Parses a path. As in etcd, an empty value means unset."""
    return Path(text) if text else None


def validity_years(text: str) -> int:
    """Parses a generated certificate's validity in years. As in etcd's configuration file, 0 selects the default."""
    return 1 if text == "0" else positive(text)


def token_ttl_seconds(text: str) -> int:
    """Parses the lifetime of a simple token. As in etcd, 0 selects the default."""
    return 300 if text == "0" else positive(text)


def stream_limit(text: str) -> int:
    """Parses the maximum number of concurrent HTTP/2 streams. As in etcd, 0 means unlimited."""
    number = integer(text)
    if not 0 <= number <= _MAX_STREAMS:
        raise ValueError(f"{text!r} is not a number from 0 to {_MAX_STREAMS}")
    return number or _MAX_STREAMS


def cipher_suites(text: str) -> tuple[str, ...]:
    """Parses a comma-separated list of cipher suites, which use Go's names."""
    suites = names(text)
    for suite in suites:
        if suite not in _CIPHER_SUITES:
            raise ValueError(f"{suite!r} is not a cipher suite{did_you_mean(suite, _CIPHER_SUITES)}")
    return suites


def log_level(text: str) -> str:
    """Parses a log level and returns debug, info, warn or error."""
    return choice("debug", "info", "warn", "error", **_LOG_LEVELS)(text.lower())


def log_outputs(text: str) -> tuple[str, ...]:
    """Parses a list of log destinations into distinct entries: ``stderr``, ``stdout`` or file names.

    ``systemd/journal`` maps to ``stderr``, because systemd connects stderr to the journal.
    """
    streams = {"default": "stderr", "systemd/journal": "stderr", "/dev/stderr": "stderr", "/dev/stdout": "stdout"}
    return tuple(dict.fromkeys(streams.get(name, name) for name in names(text))) or ("stderr",)


def audit_destination(text: str) -> str:
    """Parses the destination of the audit log into ``stdout``, a file name, or an empty string for none."""
    if text in ("stderr", "/dev/stderr"):
        raise ValueError(f"{text!r} is reserved for the member's own messages; use stdout or a file")
    return "stdout" if text in ("-", "/dev/stdout") else text


@dataclass(frozen=True)
class LogRotation:
    """The value of ``--log-rotation-config-json``. A limit of 0 for backups or age means unlimited."""

    max_bytes: int
    max_backups: int = 0
    max_age_days: int = 0
    local_time: bool = False
    compress: bool = False


def log_rotation(text: str) -> LogRotation:
    """Parses etcd's JSON object with the keys maxsize (MiB), maxbackups, maxage (days), localtime and compress."""
    try:
        given = {key.lower(): value for key, value in json.loads(text or "{}").items()}
    except (ValueError, AttributeError, RecursionError):
        raise ValueError(f'{text!r} is not a JSON object such as {{"maxsize": 100}}') from None
    mebibytes, backups, days = numbers = [given.get(key, 0) for key in ("maxsize", "maxbackups", "maxage")]
    local_time, compress = switches = [given.get(key, False) for key in ("localtime", "compress")]
    if any(type(number) is not int or number < 0 for number in numbers):
        raise ValueError("maxsize, maxbackups and maxage must be whole numbers, 0 or more")
    if any(type(switch) is not bool for switch in switches):
        raise ValueError("localtime and compress must be true or false")
    return LogRotation((mebibytes or 100) << 20, backups, days, local_time, compress)
