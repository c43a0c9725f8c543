"""What a node is told at its start: flags, and environment variables of the same names.

Where a flag means what etcd's flag means, it has etcd's name and etcd's default. Each is read, in this order, from the
command line, from ``RAFTKV_<NAME>`` and from ``ETCD_<NAME>`` (upper case, dashes as underscores); an empty variable
counts as unset. Whatever cannot be understood raises :class:`ConfigError`, one sentence for a person; the command then
exits with :data:`EXIT_USAGE`. What is understood and changes nothing is told by :func:`unheeded`.

The table :data:`FLAGS` is the only list of flags: parser, environment and the reference in ``docs/reference/flags.md``
follow it.
"""

from __future__ import annotations

import math
import os
import re
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from pathlib import Path
from shutil import get_terminal_size
from textwrap import fill
from typing import Any
from urllib.parse import urlsplit

from raftkv_node import config_file
from raftkv_node.addresses import host_port
from raftkv_node.auth_token import AuthToken, parse_auth_token
from raftkv_node.found_anew import FoundAnew, parse_found_anew
from raftkv_node.key_text import key_text, text_key
from raftkv_node.unheeded import WITHOUT_EFFECT, Unheeded, nearest
from raftkv_node.unheeded import flags as unheeded_flags
from raftkv_node.unheeded import variables as unheeded_variables

EXIT_USAGE = 64
"""Exit code of a command line, environment or configuration that cannot be used (sysexits' EX_USAGE)."""

HOST_MAX_CHARACTERS = 253
"""Longest host of a URL, as of a name in DNS: URLs of members are part of every configuration."""

MOST_PREFIXES = 50
PREFIX_MAX_BYTES = 256
"""Of what --metrics-prefixes lists: each is a series, and part of every answer to a scrape."""

_SIZE_UNITS = {"": 1, "k": 1000, "m": 1000**2, "g": 1000**3, "Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "Ti": 1 << 40}
_DURATION_UNITS = {"us": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_LEVELS = ("power", "kernel", "process")
_TLS_MODES = ("url", "both", "required")


_FEATURES = ("InitialCorruptCheck", "CompactHashCheck")
"""Features of etcd that a gate switches here, too."""


class ConfigError(ValueError):
    """The configuration cannot be used; the text is one sentence for a person."""


def _size(text: str) -> int:
    """Bytes of ``64Mi``, ``100m`` or a plain number."""
    match = re.fullmatch(r"(\d+)(Ki|Mi|Gi|Ti|k|m|g|)", text.strip())
    if match is None:
        raise ValueError(f"{text!r} is not a size such as 64Mi")
    return int(match[1]) * _SIZE_UNITS[match[2]]


def _integer(text: str) -> int:
    try:
        return int(text)
    except ValueError:
        raise ValueError(f"{text!r} is not a whole number") from None


def _positive(text: str) -> int:
    number = _integer(text)
    if number <= 0:
        raise ValueError(f"{text!r} is not a positive number")
    return number


def _bcrypt_cost(text: str) -> int:
    cost = _integer(text)
    if not 4 <= cost <= 31:
        raise ValueError(f"{text!r} is not a number from 4 to 31")
    return cost


def _duration(text: str) -> float:
    """Seconds of ``100ms``, ``1.5s`` or ``1h30m``."""
    parts = re.findall(r"(\d+(?:\.\d+)?)(us|ms|s|m|h)", text)
    if not parts or "".join(number + unit for number, unit in parts) != text.strip():
        raise ValueError(f"{text!r} is not a duration such as 100ms")
    return sum(float(number) * _DURATION_UNITS[unit] for number, unit in parts)


def _duration_or_never(text: str) -> float | None:
    return None if text == "never" else _duration(text)


def _retention(text: str) -> int | float:
    """A whole number, whose unit is the mode's, or seconds of a duration: told apart by their types."""
    if text.isascii() and text.isdigit():
        return int(text)
    try:
        return _duration(text)
    except ValueError:
        raise ValueError(f"{text!r} is neither a whole number nor a duration such as 1h") from None


def _progress_interval(text: str) -> float:
    """Seconds, as etcd takes them: 0 stands for the default, and less than 100 ms for that."""
    seconds = 0.0 if text == "0" else _duration(text)
    return max(seconds, 0.1) if seconds else 600.0


def _boolean(text: str) -> bool:
    if text.lower() in ("1", "t", "true"):
        return True
    if text.lower() in ("0", "f", "false"):
        return False
    raise ValueError(f"{text!r} is neither true nor false")


def _time_or_none(text: str) -> float:
    return 0.0 if text == "0" else _duration(text)


def _feature_gates(text: str) -> dict[str, bool]:
    """``A=true,B=false``."""
    gates = {}
    for part in filter(None, text.split(",")):
        name, separator, value = part.partition("=")
        if not separator:
            raise ValueError(f"{part!r} is not of the form name=true")
        gates[name.strip()] = _boolean(value.strip())
    return gates


def _gates_complaint(text: str) -> str:
    return " ".join(f"{name} is no feature here." for name in _feature_gates(text) if name not in _FEATURES)


def _auth_complaint(text: str) -> str:
    return _auth_token(text).complaint()


def _auth_token(text: str) -> AuthToken:
    return parse_auth_token(text, _duration)


_BARE_IPV6 = re.compile(r"^(https?://)([0-9A-Fa-f]*:[0-9A-Fa-f:]*:[0-9A-Fa-f.]*)(:[0-9]+/?)$")


@dataclass(frozen=True)
class Address:
    """One URL to listen on or to advertise, taken apart."""

    scheme: str
    host: str
    port: int
    path: str = ""
    """Socket file of a ``unix`` or ``unixs`` URL, whose host is empty and whose port is 0."""

    @property
    def unix(self) -> bool:
        return self.scheme in ("unix", "unixs")

    @property
    def tls(self) -> bool:
        return self.scheme in ("https", "unixs")

    @property
    def url(self) -> str:
        if self.unix:
            return f"{self.scheme}://{self.path}"
        return f"{self.scheme}://{host_port(self.host, self.port)}"


def parse_url(text: str) -> Address:
    """An ``http://host:port`` URL (``https`` for TLS); a path is not allowed, as with etcd.

    An IPv6 address may lack its brackets: a kubelet fills in ``http://$(POD_IP):2379`` as it is, and a port is always
    there, so that the last colon is the port's.
    """
    try:
        parts = urlsplit(_BARE_IPV6.sub(r"\1[\2]\3", text.strip()))
        port = parts.port
    except ValueError:
        raise ValueError(f"{text!r} is not a URL such as http://127.0.0.1:2379") from None
    if parts.scheme not in ("http", "https") or not parts.hostname or port is None or parts.path not in ("", "/"):
        raise ValueError(f"{text!r} is not a URL such as http://127.0.0.1:2379")
    if len(parts.hostname) > HOST_MAX_CHARACTERS:
        raise ValueError(f"the host of {text[:40]!r}... is longer than {HOST_MAX_CHARACTERS} characters")
    return Address(parts.scheme, parts.hostname, port)


def _urls(text: str) -> tuple[Address, ...]:
    return tuple(parse_url(part) for part in text.split(",") if part.strip())


def parse_client_url(text: str) -> Address:
    """Like :func:`parse_url`, but also accepts a Unix socket. As in etcd, everything after ``://`` is the file name."""
    scheme, _, path = text.strip().partition("://")
    if scheme in ("unix", "unixs") and path:
        return Address(scheme, "", 0, path)
    return parse_url(text)


def _client_urls(text: str) -> tuple[Address, ...]:
    return tuple(parse_client_url(part) for part in text.split(",") if part.strip())


def _names(text: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in text.split(",") if part.strip())


def _initial_cluster(text: str) -> tuple[tuple[str, tuple[str, ...]], ...]:
    """``n1=http://a:2380,n2=http://b:2380``: names and their peer URLs, in the order given; a name may repeat."""
    members: dict[str, list[str]] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        name, separator, url = part.partition("=")
        if not separator or not name:
            raise ValueError(f"{part!r} is not of the form name=URL")
        members.setdefault(name, []).append(parse_url(url).url)
    return tuple((name, tuple(urls)) for name, urls in members.items())


def _choice(*choices: str, **spellings: str) -> Callable[[str], str]:
    """One of these words; `spellings` are others for them, as elsewhere."""

    def parse(text: str) -> str:
        text = spellings.get(text, text)
        if text not in choices:
            raise ValueError(f"{text!r} is none of {', '.join(choices)}")
        return text

    return parse


def _prefixes(text: str) -> tuple[bytes, ...]:
    """Beginnings of keys, with commas; one in a key is written ``\\x2c``."""
    found = tuple(dict.fromkeys(text_key(part) for part in text.split(",") if part))
    if len(found) > MOST_PREFIXES:
        raise ValueError(f"{len(found)} prefixes are more than {MOST_PREFIXES}")
    for prefix in found:
        if len(prefix) > PREFIX_MAX_BYTES:
            raise ValueError(f"the prefix {key_text(prefix[:40])}... is longer than {PREFIX_MAX_BYTES} bytes")
    return found


def _path(text: str) -> Path:
    return Path(text)


def _cluster_id(text: str) -> str:
    """A cluster's id as it is shown: hexadecimal, without leading zeros."""
    if not text:
        return ""
    try:
        return f"{int(text, 16):x}"
    except ValueError:
        raise ValueError(f"{text!r} is no cluster id such as 6d24bc3b08291d99") from None


def _resolver(text: str) -> str:
    if text == "dns" or (text.startswith("hosts-file:") and len(text) > len("hosts-file:")):
        return text
    raise ValueError(f"{text!r} is neither dns nor hosts-file:PATH")


@dataclass(frozen=True)
class Flag:
    """One flag: its parser turns text into the value of the field of the same name in :class:`NodeConfig`."""

    name: str
    parse: Callable[[str], Any]
    default: str | None
    help: str
    etcd: bool = False
    switch: bool = False
    """Whether the bare flag means true."""
    former: str = ""
    """The name that etcd had for it before, and that is taken as well."""

    @property
    def field(self) -> str:
        return self.name.replace("-", "_")

    @property
    def variables(self) -> tuple[str, ...]:
        """Environment variables, the one that counts first."""
        names = (f"RAFTKV_{self.name}", *(f"ETCD_{name}" for name in (self.name, self.former) if name and self.etcd))
        return tuple(name.replace("-", "_").upper() for name in names)


def _etcd(
    name: str, parse: Callable[[str], Any], default: str | None, text: str, *, switch: bool = False, former: str = ""
) -> Flag:
    return Flag(name, parse, default, text, etcd=True, switch=switch, former=former)


FLAGS: tuple[Flag, ...] = (
    _etcd(
        "config-file",
        _path,
        None,
        "YAML with etcd's names. It counts alone: other flags and variables have no effect beside it.",
    ),
    _etcd("name", str, "default", "Name of this member, for people."),
    _etcd("data-dir", _path, None, "Folder of this member's disk. Default: NAME.raftkv in the current folder."),
    _etcd("listen-client-urls", _client_urls, "http://localhost:2379", "URLs on which clients are served."),
    _etcd("listen-peer-urls", _urls, "http://localhost:2380", "URLs on which other members are served."),
    _etcd(
        "listen-metrics-urls",
        _client_urls,
        "",
        "Further URLs for /metrics, /health, /livez and /readyz, without certificates.",
    ),
    _etcd(
        "initial-advertise-peer-urls",
        _urls,
        "http://localhost:2380",
        "URLs at which other members reach this one; they make up its id when it is started by hand.",
    ),
    _etcd("advertise-client-urls", _client_urls, "http://localhost:2379", "URLs at which clients reach this member."),
    _etcd(
        "initial-cluster",
        _initial_cluster,
        "",
        "Members at the start by hand, name=URL with commas. Default: this member alone.",
    ),
    _etcd(
        "initial-cluster-state",
        _choice("new", "existing"),
        "new",
        "new: the members of --initial-cluster found a cluster; existing: this member was added to one by MemberAdd.",
    ),
    _etcd(
        "initial-cluster-token", str, "etcd-cluster", "Sets apart clusters that have the same URLs: part of the ids."
    ),
    _etcd(
        "force-new-cluster",
        _boolean,
        "false",
        "The quorum is gone for good: say what would be lost by making this member a new cluster of its own.",
        switch=True,
    ),
    Flag(
        "force-new-cluster-accept-loss",
        _cluster_id,
        "",
        "Id of the cluster whose loss is accepted: with it --force-new-cluster is done.",
    ),
    _etcd("heartbeat-interval", _positive, "100", "Milliseconds between two heartbeats of the leader."),
    _etcd(
        "election-timeout", _positive, "1000", "Milliseconds without a leader after which a member stands for election."
    ),
    _etcd("max-request-bytes", _positive, "1572864", "Largest request that is accepted, in bytes."),
    _etcd("max-txn-ops", _positive, "128", "Most operations in a branch of a transaction."),
    _etcd(
        "quota-backend-bytes",
        _integer,
        "0",
        "Size of the backend at which writes are refused; 0: 2 GiB, negative: none.",
    ),
    _etcd(
        "auto-compaction-mode",
        _choice("periodic", "revision"),
        "periodic",
        "Whether --auto-compaction-retention is a time or a number of revisions.",
    ),
    _etcd(
        "auto-compaction-retention",
        _retention,
        "0",
        "How much history is kept: 1 or 1h an hour, 5m five minutes; with mode revision 1000 so many revisions. "
        "0: all, until it is compacted by hand.",
    ),
    _etcd(
        "watch-progress-notify-interval",
        _progress_interval,
        "10m",
        "How often a quiet watch that asks for it is told how far it has come; at least 100ms.",
        former="experimental-watch-progress-notify-interval",
    ),
    _etcd("max-learners", _positive, "1", "Most learners that MemberAdd accepts, by hand."),
    _etcd(
        "strict-reconfig-check",
        _boolean,
        "true",
        "Refuse changes of the membership that would lose the quorum.",
        switch=True,
    ),
    _etcd("pre-vote", _boolean, "true", "Ask for votes before raising the term.", switch=True),
    _etcd("cert-file", _path, None, "Certificate for clients (PEM)."),
    _etcd("key-file", _path, None, "Key of --cert-file (PEM)."),
    _etcd("client-cert-auth", _boolean, "false", "Clients must show a certificate of --trusted-ca-file.", switch=True),
    _etcd("trusted-ca-file", _path, None, "Authorities of client certificates (PEM)."),
    _etcd("peer-cert-file", _path, None, "Certificate for other members, as server and as client (PEM)."),
    _etcd("peer-key-file", _path, None, "Key of --peer-cert-file (PEM)."),
    _etcd(
        "peer-client-cert-auth",
        _boolean,
        "false",
        "Members must show a certificate of --peer-trusted-ca-file.",
        switch=True,
    ),
    _etcd("peer-trusted-ca-file", _path, None, "Authorities of members' certificates (PEM)."),
    _etcd("client-crl-file", _path, None, "Revocation list for client certificates."),
    _etcd("peer-crl-file", _path, None, "Revocation list for peer certificates."),
    _etcd("client-cert-file", _path, None, "Certificate for connections to the member's own client port."),
    _etcd("client-key-file", _path, None, "Key of --client-cert-file."),
    _etcd("peer-client-cert-file", _path, None, "Certificate for outgoing peer connections."),
    _etcd("peer-client-key-file", _path, None, "Key of --peer-client-cert-file."),
    _etcd("client-cert-allowed-hostname", _names, "", "Hostnames of which a client certificate must match one."),
    _etcd("peer-cert-allowed-cn", _names, "", "Common names of which a peer certificate must have one."),
    _etcd("peer-cert-allowed-hostname", _names, "", "Hostnames of which a peer certificate must match one."),
    _etcd("cipher-suites", _names, "", "Allowed TLS 1.2 cipher suites."),
    _etcd("tls-min-version", _choice("", "TLS1.2", "TLS1.3"), "TLS1.2", "Minimum TLS version."),
    _etcd("tls-max-version", _choice("", "TLS1.2", "TLS1.3"), "", "Maximum TLS version."),
    _etcd("auto-tls", _boolean, "false", "Generate a self-signed certificate for clients.", switch=True),
    _etcd("peer-auto-tls", _boolean, "false", "Generate a self-signed certificate for peers.", switch=True),
    _etcd("self-signed-cert-validity", _positive, "1", "Validity of generated certificates, in years."),
    _etcd("enable-grpc-gateway", _boolean, "true", "Serve the JSON gateway.", switch=True),
    Flag("metrics-client-cert-auth", _boolean, "false", "Require a client certificate for metrics.", switch=True),
    _etcd("listen-client-http-urls", _client_urls, "", "URLs that serve HTTP instead of the client URLs."),
    _etcd("grpc-keepalive-min-time", _time_or_none, "5s", "Minimum interval between a client's pings."),
    _etcd("grpc-keepalive-interval", _time_or_none, "2h", "Idle time after which a client is pinged."),
    _etcd("grpc-keepalive-timeout", _time_or_none, "20s", "Time to wait for the answer to a ping."),
    _etcd("max-concurrent-streams", _positive, "4294967295", "Maximum number of streams per client connection."),
    _etcd(
        "bcrypt-cost",
        _bcrypt_cost,
        "10",
        "How long it takes to hash a password of a user, or to try one: each more, 4 to 31, doubles it.",
    ),
    _etcd(
        "auth-token",
        _auth_token,
        "simple",
        "Tokens that users get who log in: simple, or signed ones with "
        "jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=10m.",
    ),
    _etcd(
        "auth-token-ttl",
        _positive,
        "300",
        "Seconds after which a simple token that is not used has to be asked for anew.",
    ),
    _etcd(
        "initial-corrupt-check",
        _boolean,
        "false",
        "Compare data with the other members before clients are served; one that differs from most of them ends.",
        switch=True,
        former="experimental-initial-corrupt-check",
    ),
    _etcd(
        "corrupt-check-time",
        _time_or_none,
        "0s",
        "How often the leader compares the data of all members; 0s: never.",
        former="experimental-corrupt-check-time",
    ),
    _etcd(
        "compact-hash-check-enabled",
        _boolean,
        "false",
        "The leader compares the data of all members after compactions.",
        switch=True,
        former="experimental-compact-hash-check-enabled",
    ),
    _etcd(
        "compact-hash-check-time",
        _duration,
        "1m",
        "How often it looks whether there was one.",
        former="experimental-compact-hash-check-time",
    ),
    _etcd(
        "feature-gates",
        _feature_gates,
        "",
        "etcd's other way to set two of these: InitialCorruptCheck=true,CompactHashCheck=true. Others have no effect.",
    ),
    _etcd(
        "log-level",
        _choice("debug", "info", "warn", "error", warning="warn"),
        "info",
        "Least severe log lines that are written.",
    ),
    Flag("log-format", _choice("text", "json", plain="text"), "text", "Form of log lines; one line each."),
    Flag(
        "log-retention-entries",
        _positive,
        "50000",
        "Entries kept in the log though the backend has them, for members that lag; who lags more gets a snapshot.",
    ),
    Flag(
        "log-retention-bytes",
        _size,
        "256Mi",
        "The same bound in bytes of the log on disk; the one that is reached first counts. It is met by segments.",
    ),
    Flag("adr-path", _path, None, "Folder of the ADR log buffer. Without it the log is flushed to disk (disk mode)."),
    Flag("adr-size", _size, "64Mi", "Size of the ADR log buffer, 4Mi to 100Mi."),
    Flag("adr-drain-dir", _path, None, "Folder of the log's segments on disk. Default: inside --data-dir."),
    Flag("adr-drain-interval", _duration, "100ms", "Longest time until an entry is drained from the buffer to disk."),
    Flag("adr-drain-size", _size, "8Mi", "So many bytes in the buffer are drained at once, whatever the interval."),
    Flag(
        "minimum-durability",
        _choice(*_LEVELS),
        "power",
        "What an acknowledged write must survive at least; the node refuses to start where it would not.",
    ),
    Flag(
        "client-tls",
        _choice(*_TLS_MODES),
        "url",
        "url: TLS where a URL is https; both: with and without TLS on the same port, while clients move; "
        "required: TLS only.",
    ),
    Flag(
        "peer-tls",
        _choice(*_TLS_MODES),
        "url",
        "The same for other members. both: they are connected to by TLS, and without where that fails; "
        "required: by TLS only, whatever their URLs say.",
    ),
    Flag("metrics-tls", _choice(*_TLS_MODES), "url", "The same for --listen-metrics-urls."),
    Flag(
        "metrics-prefixes",
        _prefixes,
        "",
        f"Prefixes of keys, with commas, of which /metrics tells what they hold; at most {MOST_PREFIXES}. "
        "Whoever may scrape reads their names.",
    ),
    Flag(
        "operated",
        _boolean,
        "false",
        "Wait for an identity from the operator instead of --initial-cluster.",
        switch=True,
    ),
    Flag(
        "found-anew",
        parse_found_anew,
        "",
        "For the operator: makes a new cluster, under these ids, of what the data folder has of one that is given up, "
        "and ends.",
    ),
    Flag("number", _integer, "0", "Number of this member in its cluster, given by the operator."),
    Flag("namespace", str, "", "Namespace of the cluster, kept in the manifest."),
    Flag("cluster-name", str, "", "Name of the cluster, kept in the manifest."),
    Flag("zone", str, "", "Zone of this member."),
    Flag("admin-token-file", _path, None, "File with the bearer token that the admin service asks for."),
    Flag(
        "resolver", _resolver, "dns", "How names of members are found: dns, or hosts-file:PATH (re-read when changed)."
    ),
    Flag(
        "newest-disk-patience",
        _duration,
        "10s",
        "How long a restarted member waits for missing ones to confirm that its disk is the newest; 0s: for ever.",
    ),
    Flag("host-name", str, "", "Name of the host, kept with the ring. Default: the system's."),
    Flag(
        "finalize-upgrade-after",
        _duration_or_never,
        "24h",
        "How long an upgrade by hand can be taken back once all members run it, or never: then it always can.",
    ),
)
"""Every flag of ``raftkv node``, in the order of the reference."""
_KNOWN = {name: flag for flag in FLAGS for name in (flag.name, flag.former) if name}
_NAMES = (*_KNOWN, *WITHOUT_EFFECT)
_NANOSECONDS = tuple(
    name for name, one in _KNOWN.items() if one.parse in (_duration, _progress_interval, _time_or_none)
)
"""Flags that etcd's configuration file gives as numbers of nanoseconds."""


@dataclass(frozen=True)
class NodeConfig:
    """A checked configuration; a field for each flag of the same name. Times in the units of the flag's text."""

    config_file: Path | None
    name: str
    data_dir: Path
    listen_client_urls: tuple[Address, ...]
    listen_peer_urls: tuple[Address, ...]
    listen_metrics_urls: tuple[Address, ...]
    initial_advertise_peer_urls: tuple[Address, ...]
    advertise_client_urls: tuple[Address, ...]
    initial_cluster: tuple[tuple[str, tuple[str, ...]], ...]
    initial_cluster_state: str
    initial_cluster_token: str
    force_new_cluster: bool
    force_new_cluster_accept_loss: str
    heartbeat_interval: int
    election_timeout: int
    max_request_bytes: int
    max_txn_ops: int
    quota_backend_bytes: int
    auto_compaction_mode: str
    auto_compaction_retention: int | float
    watch_progress_notify_interval: float
    max_learners: int
    strict_reconfig_check: bool
    pre_vote: bool
    cert_file: Path | None
    key_file: Path | None
    client_cert_auth: bool
    trusted_ca_file: Path | None
    peer_cert_file: Path | None
    peer_key_file: Path | None
    peer_client_cert_auth: bool
    peer_trusted_ca_file: Path | None
    client_crl_file: Path | None
    peer_crl_file: Path | None
    client_cert_file: Path | None
    client_key_file: Path | None
    peer_client_cert_file: Path | None
    peer_client_key_file: Path | None
    client_cert_allowed_hostname: tuple[str, ...]
    peer_cert_allowed_cn: tuple[str, ...]
    peer_cert_allowed_hostname: tuple[str, ...]
    cipher_suites: tuple[str, ...]
    tls_min_version: str
    tls_max_version: str
    auto_tls: bool
    peer_auto_tls: bool
    self_signed_cert_validity: int
    enable_grpc_gateway: bool
    metrics_client_cert_auth: bool
    listen_client_http_urls: tuple[Address, ...]
    grpc_keepalive_min_time: float
    grpc_keepalive_interval: float
    grpc_keepalive_timeout: float
    max_concurrent_streams: int
    bcrypt_cost: int
    auth_token: AuthToken
    auth_token_ttl: int
    initial_corrupt_check: bool
    corrupt_check_time: float
    compact_hash_check_enabled: bool
    compact_hash_check_time: float
    feature_gates: Mapping[str, bool]
    log_level: str
    log_format: str
    log_retention_entries: int
    log_retention_bytes: int
    adr_path: Path | None
    adr_size: int
    adr_drain_dir: Path | None
    adr_drain_interval: float
    adr_drain_size: int
    minimum_durability: str
    client_tls: str
    peer_tls: str
    metrics_tls: str
    metrics_prefixes: tuple[bytes, ...]
    operated: bool
    found_anew: FoundAnew | None
    number: int
    namespace: str
    cluster_name: str
    zone: str
    admin_token_file: Path | None
    resolver: str
    newest_disk_patience: float
    host_name: str
    finalize_upgrade_after: float | None

    @property
    def least_lease_seconds(self) -> int:
        """A shorter lease is granted for so long: time for an election and a keep-alive, as with etcd."""
        return math.ceil(3 * self.election_ticks // 2 * self.heartbeat_interval / 1000)

    @property
    def election_ticks(self) -> int:
        """The election timeout in heartbeats, at least two."""
        return max(2, self.election_timeout // self.heartbeat_interval)

    @property
    def request_timeout_seconds(self) -> float:
        """How long a request may wait for agreement: etcd's 5 s and two election timeouts."""
        return 5.0 + 2 * self.election_timeout / 1000

    @property
    def compaction_seconds(self) -> float:
        """History that is younger is kept, the rest compacted; 0: it is not compacted by time."""
        retention = self.auto_compaction_retention
        if self.auto_compaction_mode != "periodic":
            return 0.0
        return retention * 3600.0 if isinstance(retention, int) else retention

    @property
    def compaction_revisions(self) -> int:
        """So many revisions are kept, the rest compacted; 0: it is not compacted by their number."""
        return int(self.auto_compaction_retention) if self.auto_compaction_mode == "revision" else 0

    @property
    def checks_at_start(self) -> bool:
        """Whether data are compared before clients are served."""
        return self.initial_corrupt_check or self.feature_gates.get("InitialCorruptCheck", False)

    @property
    def checks_compactions(self) -> bool:
        """Whether data are compared after compactions."""
        return self.compact_hash_check_enabled or self.feature_gates.get("CompactHashCheck", False)

    @property
    def max_batch_bytes(self) -> int:
        """Bytes of requests in one entry. With one request of the largest size beside it, an entry takes less than half
        of the log buffer, so that it always finds room in one piece once the buffer is drained."""
        return min(1 << 20, self.adr_size // 16)

    @property
    def peer_url(self) -> str:
        return self.initial_advertise_peer_urls[0].url

    @property
    def client_urls(self) -> tuple[str, ...]:
        return tuple(address.url for address in self.advertise_client_urls)


def parse_arguments(arguments: Sequence[str], environment: Mapping[str, str] | None = None) -> NodeConfig:
    """The configuration of ``raftkv node ARGUMENTS``. Raises :class:`ConfigError`."""
    given = _given(arguments, os.environ if environment is None else environment)
    values: dict[str, Any] = {}
    for flag in FLAGS:
        text, source = _text_of(flag, given.texts, given.variables)
        if text is None:
            values[flag.field] = None
            continue
        try:
            values[flag.field] = flag.parse(text)
        except ValueError as error:
            raise ConfigError(f"{given.place(source)}: {error}") from None
    return _checked(values, given=frozenset(given.texts))


def settings_given(arguments: Sequence[str], environment: Mapping[str, str] | None = None) -> dict[str, str]:
    """What was set by flags, variables or a file, as it was written. `ConfigError` as above."""
    given = _given(arguments, os.environ if environment is None else environment)
    texts = {flag.name: _text_of(replace(flag, default=None), given.texts, given.variables)[0] for flag in FLAGS}
    return {name: text for name, text in texts.items() if text is not None}


def unheeded(arguments: Sequence[str], environment: Mapping[str, str] | None = None) -> list[Unheeded]:
    """What of the same arguments and variables changes nothing, to be said at the start."""
    variables = os.environ if environment is None else environment
    given = _given(arguments, variables)
    known = frozenset(variable for flag in FLAGS for variable in flag.variables)
    found = [*unheeded_flags(given.texts), *unheeded_variables(variables, known)]
    for name, complaint in ("auth-token", _auth_complaint), ("feature-gates", _gates_complaint):
        text, source = _text_of(next(flag for flag in FLAGS if flag.name == name), given.texts, given.variables)
        if said := complaint(text or ""):
            found.append(Unheeded((given.place(source),), said))
    for name in given.unknown:
        near = nearest(name, _NAMES) or "."
        found.append(Unheeded((given.place(name),), f"It is no setting of raftkv node{near}"))
    if given.file:
        beside = [f"--{name}" for name in _flag_texts(arguments)] + sorted(
            known & {n for n in variables if variables[n]}
        )
        if others := tuple(name for name in beside if not name.upper().replace("-", "_").endswith("CONFIG_FILE")):
            found.append(Unheeded(others, f"{given.file} counts alone."))
    return found


@dataclass(frozen=True)
class _Given:
    """What counts: flags and variables, or those of a configuration file alone, as with etcd."""

    texts: Mapping[str, str]
    variables: Mapping[str, str]
    file: str = ""
    unknown: tuple[str, ...] = ()
    """Keys of the file that mean nothing here."""

    def place(self, source: str) -> str:
        """Where a person finds a flag or variable."""
        return f"{self.file}: {source.removeprefix('--')}" if self.file else source


def _given(arguments: Sequence[str], variables: Mapping[str, str]) -> _Given:
    texts = _flag_texts(arguments)
    path, source = _text_of(FLAGS[0], texts, variables)
    if not path:
        return _Given(texts, variables)
    try:
        found = config_file.read(Path(path), _NAMES, _NANOSECONDS)
    except ValueError as error:
        raise ConfigError(f"{source}: {path}: {error}") from None
    named = {_KNOWN[name].name if name in _KNOWN else name: text for name, text in found.texts.items()}
    return _Given(named, {}, path, found.unknown)


def _text_of(flag: Flag, texts: Mapping[str, str], variables: Mapping[str, str]) -> tuple[str | None, str]:
    """The text that counts for the flag, and where it stands."""
    if flag.name in texts:
        return texts[flag.name], f"--{flag.name}"
    for variable in flag.variables:
        if variables.get(variable):
            return variables[variable], variable
    return flag.default, f"--{flag.name}"


def _flag_texts(arguments: Sequence[str]) -> dict[str, str]:
    """Flags as Go's flag package reads them: ``--name value``, ``--name=value``, one dash too, switches bare."""
    texts: dict[str, str] = {}
    rest = list(arguments)
    while rest:
        argument = rest.pop(0)
        if not argument.startswith("-") or not argument.strip("-"):
            raise ConfigError(f"{argument!r} is not a flag; raftkv node takes flags only")
        name, separator, text = argument.lstrip("-").partition("=")
        flag = _KNOWN.get(name)
        if flag is None and name not in WITHOUT_EFFECT:
            near = nearest(f"--{name}", [f"--{one}" for one in (*_NAMES, "help", "version")])
            raise ConfigError(f"--{name} is not a flag of raftkv node{near or '; see raftkv node --help'}")
        if not separator:
            if flag is not None and flag.switch:
                text = "true"
            elif not rest:
                raise ConfigError(f"--{name} lacks its value")
            else:
                text = rest.pop(0)
        texts[name if flag is None else flag.name] = text
    return texts


def _checked(values: dict[str, Any], given: frozenset[str]) -> NodeConfig:
    """Fills what depends on other values, and refuses what does not fit together."""
    name = values["name"]
    if not name:
        raise ConfigError("--name is empty")
    values["data_dir"] = values["data_dir"] or Path(f"{name}.raftkv")
    values["host_name"] = values["host_name"] or socket.gethostname()
    if not values["initial_cluster"]:
        urls = tuple(address.url for address in values["initial_advertise_peer_urls"])
        values["initial_cluster"] = ((name, urls),)
    for field in ("listen_client_urls", "listen_peer_urls", "initial_advertise_peer_urls", "advertise_client_urls"):
        if not values[field]:
            raise ConfigError(f"--{field.replace('_', '-')} is empty")
    config = NodeConfig(**{field.name: values[field.name] for field in fields(NodeConfig)})
    _check_times_and_sizes(config)
    _check_tls(config)
    if config.force_new_cluster_accept_loss and not config.force_new_cluster:
        raise ConfigError("--force-new-cluster-accept-loss means nothing without --force-new-cluster")
    if config.found_anew and not config.operated:
        raise ConfigError("--found-anew is the operator's; by hand it is --force-new-cluster")
    if config.operated and "initial-cluster" in given:
        raise ConfigError("--operated and --initial-cluster exclude each other: the operator gives the identity")
    return config


def check_founding(config: NodeConfig) -> None:
    """Whether --initial-cluster makes sense, for a member that follows it: only the first start does, so that a member
    that has moved need not change it. Raises :class:`ConfigError`."""
    if not config.operated:
        check_founders(config.name, config.initial_advertise_peer_urls, config.initial_cluster)


def check_founders(
    name: str, advertised: Iterable[Address], initial_cluster: Sequence[tuple[str, tuple[str, ...]]]
) -> None:
    """Whether a member of that name, at these peer URLs, is one of those that found the cluster."""
    members = dict(initial_cluster)
    if name not in members:
        raise ConfigError(f"--initial-cluster does not name this member ({name})")
    own = sorted(address.url for address in advertised)
    if sorted(members[name]) != own:
        raise ConfigError(
            f"--initial-cluster has {','.join(members[name])} for {name}, "
            f"--initial-advertise-peer-urls has {','.join(own)}"
        )
    urls = [url for _, listed in initial_cluster for url in listed]
    if len(urls) != len(set(urls)):
        raise ConfigError("--initial-cluster names a URL twice")


def _check_times_and_sizes(config: NodeConfig) -> None:
    if config.election_timeout < 5 * config.heartbeat_interval:
        raise ConfigError("--election-timeout is less than five times --heartbeat-interval")
    if config.election_timeout > 50_000:
        raise ConfigError("--election-timeout is more than 50000 ms")
    if not 4 << 20 <= config.adr_size <= 100 << 20:
        raise ConfigError("--adr-size is not between 4Mi and 100Mi")
    if not 0 < config.adr_drain_interval <= 60:
        raise ConfigError("--adr-drain-interval is not between 0 and 60s")
    if not 64 << 10 <= config.adr_drain_size <= 100 << 20:
        raise ConfigError("--adr-drain-size is not between 64Ki and 100Mi")
    if config.log_retention_bytes < 256 << 10:
        raise ConfigError("--log-retention-bytes is less than 256Ki")
    if config.quota_backend_bytes > 1 << 40:
        raise ConfigError("--quota-backend-bytes is more than 1 TiB")
    if config.auto_compaction_mode == "revision" and not isinstance(config.auto_compaction_retention, int):
        raise ConfigError("--auto-compaction-mode=revision needs a whole number as --auto-compaction-retention")
    if config.max_request_bytes > config.adr_size * 3 // 8:
        raise ConfigError("--max-request-bytes is more than three eighths of --adr-size")


def _check_tls(config: NodeConfig) -> None:
    members = [one for one in config.initial_cluster if one[0] != config.name]
    for side in ("", "peer_"):
        cert, key = getattr(config, f"{side}cert_file"), getattr(config, f"{side}key_file")
        authority, required = getattr(config, f"{side}trusted_ca_file"), getattr(config, f"{side}client_cert_auth")
        clients = config.listen_client_urls + config.listen_client_http_urls + config.listen_metrics_urls
        addresses = config.listen_peer_urls if side else clients
        prefix = "--" + side.replace("_", "-")
        if (cert is None) != (key is None):
            raise ConfigError(f"{prefix}cert-file and {prefix}key-file need each other")
        if required and authority is None:
            raise ConfigError(f"{prefix}client-cert-auth needs {prefix}trusted-ca-file")
        if cert is None and getattr(config, f"{side}auto_tls"):
            continue
        if any(address.tls for address in addresses) and cert is None:
            raise ConfigError(f"an https URL needs {prefix}cert-file and {prefix}key-file")
        for name in ("peer_tls",) if side else ("client_tls", "metrics_tls"):
            if getattr(config, name) != "url" and cert is None:
                flag = f"--{name.replace('_', '-')}={getattr(config, name)}"
                raise ConfigError(f"{flag} needs {prefix}cert-file and {prefix}key-file")
        if side and config.peer_tls != "url" and authority is None:
            raise ConfigError(f"--peer-tls={config.peer_tls} needs {prefix}trusted-ca-file to check members against")
        if side and authority is None and any(url.startswith("https:") for _, urls in members for url in urls):
            raise ConfigError(
                "an https URL in --initial-cluster needs --peer-trusted-ca-file to check the member against"
            )
        for path in (cert, key, authority):
            if path is not None and not path.is_file():
                raise ConfigError(f"{path} cannot be read: no such file")


def flags_help() -> str:
    """The text of ``raftkv node --help``, as wide as the terminal."""
    columns = max(get_terminal_size().columns - 1, 30)
    lines = ["usage: raftkv node [--FLAG VALUE ...]", ""]
    for flag in FLAGS:
        default = f" (default {flag.default})" if flag.default else ""
        lines.append(f"  --{flag.name}{default}")
        lines.append(fill(flag.help, columns, initial_indent=" " * 8, subsequent_indent=" " * 8))
    lines += ["", "flags of etcd that are taken and have no effect:", ""]
    for name, why in WITHOUT_EFFECT.items():
        lines += [f"  --{name}", fill(why, columns, initial_indent=" " * 8, subsequent_indent=" " * 8)]
    return "\n".join(lines)


def flags_markdown() -> str:
    """The flags' table in ``docs/reference/flags.md``."""
    rows = ["| flag | environment | default | meaning |", "| --- | --- | --- | --- |"]
    for flag in FLAGS:
        variables = ", ".join(f"`{variable}`" for variable in flag.variables)
        default = f"`{flag.default}`" if flag.default else ""
        rows.append(f"| `--{flag.name}` | {variables} | {default} | {flag.help} |")
    for name, why in WITHOUT_EFFECT.items():
        rows.append(f"| `--{name}` | `ETCD_{name.replace('-', '_').upper()}` |  | No effect. {why} |")
    return "\n".join(rows)
