"""The table of all settings: RaftKV's own and every server setting of etcd 3.4 to 3.7.

Flags, variables, the configuration file, ``--help``, ``--check-config`` and the reference all derive from `SETTINGS`.
A setting is refused only if ignoring it would weaken security or risk data.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from raftkv_node.config import conditions, values
from raftkv_node.config.flag import Flag, Treatment, Verdict
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.config.urls import parse_client_urls, parse_initial_cluster, parse_urls
from raftkv_node.found_anew import parse_found_anew

_LEVELS = ("power", "kernel", "process")
_TLS_MODES = ("url", "both", "required")
_TLS_VERSION = values.choice("TLS1.2", "TLS1.3", "")

_LOG_RETENTION = "--log-retention-entries and --log-retention-bytes limit the size of the log."
_BBOLT = "The setting tunes bbolt. RaftKV stores its data in LMDB."
_DEFRAGMENTATION = "The database reuses free pages and is never defragmented."
_COMPACTION = "Compaction runs in the background at a pace that is not configurable."
_CHECKPOINTS = "The remaining time of long leases is always checkpointed and persisted."
_PEER_TIMEOUTS = "Timeouts on connections between members are not configurable."
_GATEWAY_CERTIFICATE = (
    "etcd's JSON gateway connects to its own member with this key pair. RaftKV's needs no connection."
)
_DOWNGRADE = "A rollback needs no preparation until the upgrade is finalized. See --finalize-upgrade-after."
_SLOW_REQUESTS = "Slow requests are not logged. The metrics report request latency."
_TRACING = "Traces are not exported."
_V2 = "The v2 API and its proxy are not supported."
_DISCOVERY_OPTION = "Discovery is not supported."
_OBSOLETE = (
    *("cluster-active-size", "cluster-remove-delay", "cluster-sync-interval", "force", "max-result-buffer"),
    *("max-retry-attempts", "peer-heartbeat-interval", "peer-election-timeout", "retry-interval", "snapshot"),
    *("v", "vv", "test.coverprofile", "test.outputdir"),
)


def _etcd(name: str, parse: Callable[[str], Any], default: str | None, text: str, **more: Any) -> Flag:
    return Flag(name, parse, default, text, etcd=True, **more)


def _ignored(name: str, reason: str, **more: Any) -> Flag:
    """Returns the row for an etcd setting that has no effect. Any value is accepted, because the value is not used."""
    return _etcd(name, str, None, reason, treatment=Treatment.IGNORED, **more)


def _refused(
    name: str,
    parse: Callable[[str], Any],
    reason: str,
    unless: Callable[[Any, NodeConfig], Verdict | None],
    **more: Any,
) -> Flag:
    return _etcd(name, parse, None, reason, treatment=Treatment.REFUSED, exception=unless, **more)


def _discovery(name: str, **more: Any) -> Flag:
    reason = (
        "Discovery is not supported, and each new member would bootstrap a separate cluster. "
        "Remove the setting and list all members in --initial-cluster."
    )
    return _refused(name, str, reason, conditions.discovery, bootstrap_only=True, **more)


SETTINGS: tuple[Flag, ...] = (
    # Implemented.
    _etcd(
        "config-file",
        values.optional_path,
        None,
        "YAML with etcd's names. It counts alone: other flags and variables have no effect beside it.",
    ),
    _etcd("name", str, "default", "Name of this member, for people."),
    _etcd("data-dir", Path, None, "Folder of this member's disk. Default: NAME.raftkv in the current folder."),
    _etcd(
        "wal-dir",
        values.optional_path,
        None,
        "Directory for a new member's log segments. An existing log stays where it is. Defaults to wal in --data-dir.",
    ),
    _etcd(
        "listen-client-urls",
        parse_client_urls,
        "http://localhost:2379",
        "URLs on which clients are served: http, https, or unix and unixs for a Unix socket.",
    ),
    _etcd("listen-peer-urls", parse_urls, "http://localhost:2380", "URLs on which other members are served."),
    _etcd(
        "listen-metrics-urls",
        parse_client_urls,
        "",
        "Further URLs for /metrics, /health, /livez and /readyz.",
    ),
    _etcd(
        "initial-advertise-peer-urls",
        parse_urls,
        "http://localhost:2380",
        "URLs at which other members reach this one; they make up its id when it is started by hand.",
    ),
    _etcd(
        "advertise-client-urls", parse_client_urls, "http://localhost:2379", "URLs at which clients reach this member."
    ),
    _etcd(
        "initial-cluster",
        parse_initial_cluster,
        "",
        "Members at the start by hand, name=URL with commas. Default: this member alone.",
    ),
    _etcd(
        "initial-cluster-state",
        values.choice("new", "existing"),
        "new",
        "new: the members of --initial-cluster found a cluster; existing: this member was added to one by MemberAdd.",
    ),
    _etcd(
        "initial-cluster-token", str, "etcd-cluster", "Sets apart clusters that have the same URLs: part of the ids."
    ),
    _etcd(
        "force-new-cluster",
        values.boolean,
        "false",
        "The quorum is gone for good: say what would be lost by making this member a new cluster of its own.",
        switch=True,
    ),
    Flag(
        "force-new-cluster-accept-loss",
        values.cluster_id,
        "",
        "Id of the cluster whose loss is accepted: with it --force-new-cluster is done.",
    ),
    _etcd("heartbeat-interval", values.positive, "100", "Milliseconds between two heartbeats of the leader."),
    _etcd(
        "election-timeout",
        values.positive,
        "1000",
        "Milliseconds without a leader after which a member stands for election.",
    ),
    _etcd(
        "max-request-bytes",
        values.positive,
        "1572864",
        "Maximum request size in bytes: up to 3/8 of --adr-size, or 48 MiB without a log buffer. "
        "Set the same value on all members.",
    ),
    _etcd("max-txn-ops", values.positive, "128", "Most operations in a branch of a transaction."),
    _etcd(
        "quota-backend-bytes",
        values.integer,
        "0",
        "Size of the backend at which writes are refused; 0: 2 GiB, negative: none.",
    ),
    _etcd(
        "auto-compaction-mode",
        values.choice("periodic", "revision", **{"": "periodic"}),
        "periodic",
        "Whether --auto-compaction-retention is a time or a number of revisions.",
    ),
    _etcd(
        "auto-compaction-retention",
        values.retention,
        "0",
        "How much history is kept: 1 or 1h an hour, 5m five minutes; with mode revision 1000 so many revisions. "
        "0: all, until it is compacted by hand.",
    ),
    _etcd(
        "watch-progress-notify-interval",
        values.progress_interval,
        "10m",
        "How often a quiet watch that asks for it is told how far it has come; at least 100ms.",
        former="experimental-watch-progress-notify-interval",
    ),
    _etcd(
        "max-learners",
        values.positive,
        "1",
        "Most learners that MemberAdd accepts, by hand.",
        former="experimental-max-learners",
    ),
    _etcd(
        "strict-reconfig-check",
        values.boolean,
        "true",
        "Refuse changes of the membership that would lose the quorum.",
        switch=True,
    ),
    _etcd("pre-vote", values.boolean, "true", "Ask for votes before raising the term.", switch=True),
    _etcd(
        "cert-file",
        values.optional_path,
        None,
        "Certificate for clients (PEM).",
        keys=("client-transport-security.cert-file",),
    ),
    _etcd(
        "key-file",
        values.optional_path,
        None,
        "Key of --cert-file (PEM).",
        keys=("client-transport-security.key-file",),
    ),
    _etcd(
        "client-cert-auth",
        values.boolean,
        "false",
        "Use a client certificate's common name as the user name. Requires --trusted-ca-file.",
        switch=True,
        keys=("client-transport-security.client-cert-auth",),
        exception=conditions.client_certificate_check,
    ),
    _etcd(
        "trusted-ca-file",
        values.optional_path,
        None,
        "CA certificates (PEM). If set, every TLS client must present a certificate that one of them signed.",
        keys=("client-transport-security.trusted-ca-file",),
        exception=conditions.trusted_ca,
    ),
    _etcd(
        "peer-cert-file",
        values.optional_path,
        None,
        "Certificate for other members, as server and as client (PEM).",
        keys=("peer-transport-security.cert-file",),
    ),
    _etcd(
        "peer-key-file",
        values.optional_path,
        None,
        "Key of --peer-cert-file (PEM).",
        keys=("peer-transport-security.key-file",),
    ),
    _etcd(
        "peer-client-cert-auth",
        values.boolean,
        "false",
        "Require a certificate from connecting members. Requires --peer-trusted-ca-file, which implies it.",
        switch=True,
        keys=("peer-transport-security.client-cert-auth",),
        exception=conditions.peer_certificate_check,
    ),
    _etcd(
        "peer-trusted-ca-file",
        values.optional_path,
        None,
        "CA certificates (PEM). If set, every member that uses TLS must present a certificate that one of them signed.",
        keys=("peer-transport-security.trusted-ca-file",),
    ),
    _etcd(
        "client-crl-file",
        values.optional_path,
        None,
        "Revocation list for client certificates. Requires --trusted-ca-file.",
        keys=("client-transport-security.crl-file",),
        exception=conditions.client_certificate_check,
    ),
    _etcd(
        "peer-crl-file",
        values.optional_path,
        None,
        "Revocation list for members' certificates. Requires --peer-trusted-ca-file.",
        keys=("peer-transport-security.crl-file",),
        exception=conditions.peer_certificate_check,
    ),
    _etcd(
        "peer-client-cert-file",
        values.optional_path,
        None,
        "Certificate for outgoing connections to members (PEM). Defaults to --peer-cert-file.",
        keys=("peer-transport-security.client-cert-file",),
    ),
    _etcd(
        "peer-client-key-file",
        values.optional_path,
        None,
        "Key of --peer-client-cert-file (PEM).",
        keys=("peer-transport-security.client-key-file",),
    ),
    Flag(
        "client-cert-allowed-cn",
        values.names,
        "",
        "Comma-separated common names. A client certificate must have one of them. Requires --trusted-ca-file.",
        keys=("client-transport-security.allowed-cn",),
        exception=conditions.client_certificate_check,
    ),
    _etcd(
        "client-cert-allowed-hostname",
        values.names,
        "",
        "Comma-separated hostnames or IP addresses. A client certificate must be valid for one of them. "
        "Requires --trusted-ca-file.",
        keys=("client-transport-security.allowed-hostname",),
        exception=conditions.client_certificate_check,
    ),
    _etcd(
        "peer-cert-allowed-cn",
        values.names,
        "",
        "Comma-separated common names. Another member's certificate must have one of them. "
        "Requires --peer-trusted-ca-file.",
        keys=("peer-transport-security.allowed-cn",),
        exception=conditions.peer_certificate_check,
    ),
    _etcd(
        "peer-cert-allowed-hostname",
        values.names,
        "",
        "Comma-separated hostnames or IP addresses. Another member's certificate must be valid for one of them. "
        "Requires --peer-trusted-ca-file.",
        keys=("peer-transport-security.allowed-hostname",),
        exception=conditions.peer_certificate_check,
    ),
    _etcd(
        "cipher-suites",
        values.cipher_suites,
        "",
        "Comma-separated TLS 1.2 cipher suites for clients and members, by Go's names. RC4 and 3DES are never offered.",
        exception=conditions.cipher_suites,
    ),
    _etcd("tls-min-version", _TLS_VERSION, "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3."),
    _etcd("tls-max-version", _TLS_VERSION, "", "Maximum TLS version: TLS1.2 or TLS1.3. Defaults to TLS1.3."),
    _etcd(
        "auto-tls",
        values.boolean,
        "false",
        "Generate a self-signed certificate for clients if --cert-file is unset.",
        switch=True,
        keys=("client-transport-security.auto-tls",),
        exception=conditions.auto_tls,
    ),
    _etcd(
        "peer-auto-tls",
        values.boolean,
        "false",
        "Generate a self-signed certificate for members if --peer-cert-file is unset. "
        "It encrypts traffic but authenticates nobody.",
        switch=True,
        keys=("peer-transport-security.auto-tls",),
        exception=conditions.peer_auto_tls,
    ),
    _etcd("self-signed-cert-validity", values.validity_years, "1", "Validity of generated certificates, in years."),
    _etcd("enable-grpc-gateway", values.boolean, "true", "Serve the JSON gateway under /v3/.", switch=True),
    Flag(
        "metrics-client-cert-auth",
        values.boolean,
        "false",
        "Require a client certificate for /metrics on --listen-metrics-urls. Health probes need none. "
        "Requires --trusted-ca-file.",
        switch=True,
    ),
    _etcd(
        "listen-client-http-urls",
        parse_client_urls,
        "",
        "URLs for HTTP requests, such as the JSON gateway. If set, --listen-client-urls serve only gRPC.",
    ),
    _etcd("grpc-keepalive-min-time", values.duration, "5s", "Minimum interval between a client's keep-alive pings."),
    _etcd(
        "grpc-keepalive-interval",
        values.duration,
        "2h",
        "Idle time after which the member pings a client. 0 disables the pings.",
    ),
    _etcd(
        "grpc-keepalive-timeout",
        values.duration,
        "20s",
        "Time to wait for the answer to a ping before closing the connection.",
    ),
    _etcd(
        "max-concurrent-streams",
        values.stream_limit,
        "4294967295",
        "Maximum number of concurrent streams on one client connection.",
    ),
    _etcd(
        "bcrypt-cost",
        values.bcrypt_cost,
        "10",
        "How long it takes to hash a password of a user, or to try one: each more, 4 to 31, doubles it.",
    ),
    _etcd(
        "auth-token",
        values.auth_token,
        "simple",
        "Tokens that users get who log in: simple, or signed ones with "
        "jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=10m.",
        exception=conditions.auth_token,
    ),
    _etcd(
        "auth-token-ttl",
        values.positive,
        "300",
        "Seconds after which a simple token that is not used has to be asked for anew.",
    ),
    _etcd(
        "initial-corrupt-check",
        values.boolean,
        "false",
        "Compare data with the other members before clients are served; one that differs from most of them ends.",
        switch=True,
        former="experimental-initial-corrupt-check",
    ),
    _etcd(
        "corrupt-check-time",
        values.duration,
        "0s",
        "How often the leader compares the data of all members; 0s: never.",
        former="experimental-corrupt-check-time",
    ),
    _etcd(
        "compact-hash-check-enabled",
        values.boolean,
        "false",
        "The leader compares the data of all members after compactions.",
        switch=True,
        former="experimental-compact-hash-check-enabled",
    ),
    _etcd(
        "compact-hash-check-time",
        values.duration,
        "1m",
        "How often it looks whether there was one.",
        former="experimental-compact-hash-check-time",
    ),
    _etcd(
        "feature-gates",
        values.feature_gates,
        "",
        "etcd's other way to set two of these: InitialCorruptCheck=true,CompactHashCheck=true. Others have no effect.",
        exception=conditions.feature_gates,
    ),
    _etcd(
        "log-level",
        values.log_level,
        "info",
        "Minimum level of log lines: debug, info, warn or error. panic and fatal mean error.",
    ),
    _etcd("debug", values.boolean, "false", "The same as --log-level=debug.", switch=True),
    _etcd(
        "log-format",
        values.choice("text", "json", plain="text", console="text", **{"": "text"}),
        "text",
        "Format of log lines: text (or console) or json.",
    ),
    _etcd(
        "log-outputs",
        values.log_outputs,
        "default",
        "Comma-separated log destinations: stderr, stdout or file names. default and systemd/journal mean stderr.",
        former="log-output",
    ),
    _etcd(
        "enable-log-rotation",
        values.boolean,
        "false",
        "Rotate the files in --log-outputs.",
        switch=True,
        exception=conditions.log_rotation,
    ),
    _etcd(
        "log-rotation-config-json",
        values.log_rotation,
        "",
        "JSON object with maxsize (MiB, defaults to 100), maxbackups and maxage (days; both unlimited by default), "
        "localtime and compress.",
    ),
    Flag(
        "log-retention-entries",
        values.positive,
        "50000",
        "Entries kept in the log though the backend has them, for members that lag; who lags more gets a snapshot.",
    ),
    Flag(
        "log-retention-bytes",
        values.size,
        "256Mi",
        "The same bound in bytes of the log on disk; the one that is reached first counts. It is met by segments.",
    ),
    Flag("adr-path", Path, None, "Folder of the ADR log buffer. Without it the log is flushed to disk (disk mode)."),
    Flag("adr-size", values.size, "64Mi", "Size of the ADR log buffer, 4Mi to 100Mi."),
    Flag("adr-drain-dir", Path, None, "Folder of the log's segments on disk. Default: inside --data-dir."),
    Flag(
        "adr-drain-interval",
        values.duration,
        "100ms",
        "Longest time until an entry is drained from the buffer to disk.",
    ),
    Flag(
        "adr-drain-size", values.size, "8Mi", "So many bytes in the buffer are drained at once, whatever the interval."
    ),
    Flag(
        "minimum-durability",
        values.choice(*_LEVELS),
        "power",
        "What an acknowledged write must survive at least; the node refuses to start where it would not.",
    ),
    Flag(
        "client-tls",
        values.choice(*_TLS_MODES),
        "url",
        "url: TLS where a URL is https; both: with and without TLS on the same port, while clients move; "
        "required: TLS only.",
    ),
    Flag(
        "peer-tls",
        values.choice(*_TLS_MODES),
        "url",
        "The same for other members. both: they are connected to by TLS, and without where that fails; "
        "required: by TLS only, whatever their URLs say.",
    ),
    Flag("metrics-tls", values.choice(*_TLS_MODES), "url", "The same for --listen-metrics-urls."),
    Flag(
        "metrics-prefixes",
        values.prefixes,
        "",
        f"Prefixes of keys, with commas, of which /metrics tells what they hold; at most {values.MOST_PREFIXES}. "
        "Whoever may scrape reads their names.",
    ),
    Flag(
        "operated",
        values.boolean,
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
    Flag("number", values.integer, "0", "Number of this member in its cluster, given by the operator."),
    Flag("namespace", str, "", "Namespace of the cluster, kept in the manifest."),
    Flag("cluster-name", str, "", "Name of the cluster, kept in the manifest."),
    Flag("zone", str, "", "Zone of this member."),
    Flag("admin-token-file", Path, None, "File with the bearer token that the admin service asks for."),
    Flag(
        "resolver",
        values.resolver,
        "dns",
        "How names of members are found: dns, or hosts-file:PATH (re-read when changed).",
    ),
    Flag(
        "newest-disk-patience",
        values.duration,
        "10s",
        "How long a restarted member waits for missing ones to confirm that its disk is the newest; 0s: for ever.",
    ),
    Flag("host-name", str, "", "Name of the host, kept with the ring. Default: the system's."),
    Flag(
        "finalize-upgrade-after",
        values.duration_or_never,
        "24h",
        "How long an upgrade by hand can be taken back once all members run it, or never: then it always can.",
    ),
    # Accepted without effect.
    _ignored("snapshot-count", _LOG_RETENTION),
    _ignored(
        "snapshot-catchup-entries",
        _LOG_RETENTION,
        former="experimental-snapshot-catchup-entries",
        keys=("experimental-snapshot-catch-up-entries",),
    ),
    _ignored("max-wals", _LOG_RETENTION),
    _ignored("max-snapshots", "A member keeps no snapshot files."),
    _ignored("backend-batch-interval", _BBOLT),
    _ignored("backend-batch-limit", _BBOLT),
    _ignored("backend-bbolt-freelist-type", _BBOLT, former="experimental-backend-bbolt-freelist-type"),
    _ignored("experimental-txn-mode-write-with-shared-buffer", _BBOLT, switch=True),
    _ignored("memory-mlock", "The database is not locked in memory.", former="experimental-memory-mlock", switch=True),
    _ignored(
        "bootstrap-defrag-threshold-megabytes",
        _DEFRAGMENTATION,
        former="experimental-bootstrap-defrag-threshold-megabytes",
    ),
    _ignored("experimental-stop-grpc-service-on-defrag", _DEFRAGMENTATION, switch=True),
    _ignored("compaction-batch-limit", _COMPACTION, former="experimental-compaction-batch-limit"),
    _ignored("compaction-sleep-interval", _COMPACTION, former="experimental-compaction-sleep-interval"),
    _ignored("unsafe-no-fsync", "Writes are always made durable.", switch=True),
    _ignored("experimental-enable-lease-checkpoint", _CHECKPOINTS, switch=True),
    _ignored("experimental-enable-lease-checkpoint-persist", _CHECKPOINTS, switch=True),
    _ignored("initial-election-tick-advance", "The timing of the first election is not configurable.", switch=True),
    _ignored("raft-read-timeout", _PEER_TIMEOUTS),
    _ignored("raft-write-timeout", _PEER_TIMEOUTS),
    _ignored(
        "socket-reuse-address",
        "Listeners always set SO_REUSEADDR.",
        switch=True,
        keys=("socket-options.reuse-address",),
    ),
    _ignored(
        "socket-reuse-port",
        "A member never shares its ports with another process.",
        switch=True,
        keys=("socket-options.reuse-port",),
    ),
    _ignored("cors", "No CORS headers are sent, so browsers let no other origin read a response."),
    _ignored("client-cert-file", _GATEWAY_CERTIFICATE, keys=("client-transport-security.client-cert-file",)),
    _ignored("client-key-file", _GATEWAY_CERTIFICATE, keys=("client-transport-security.client-key-file",)),
    _ignored("downgrade-check-time", _DOWNGRADE, former="experimental-downgrade-check-time"),
    _ignored("next-cluster-version-compatible", _DOWNGRADE, switch=True),
    _ignored("logger", "There is one logger. Use --log-format and --log-outputs."),
    _ignored("log-package-levels", "--log-level applies to all log lines."),
    _ignored("warning-apply-duration", _SLOW_REQUESTS, former="experimental-warning-apply-duration"),
    _ignored("warning-unary-request-duration", _SLOW_REQUESTS, former="experimental-warning-unary-request-duration"),
    _ignored("metrics", "The set of metrics is not configurable."),
    _ignored("enable-pprof", "Go's profiling endpoints are not served.", switch=True),
    _ignored("enable-distributed-tracing", _TRACING, former="experimental-enable-distributed-tracing", switch=True),
    _ignored("distributed-tracing-address", _TRACING, former="experimental-distributed-tracing-address"),
    _ignored("distributed-tracing-service-name", _TRACING, former="experimental-distributed-tracing-service-name"),
    _ignored("distributed-tracing-instance-id", _TRACING, former="experimental-distributed-tracing-instance-id"),
    _ignored("distributed-tracing-sampling-rate", _TRACING, former="experimental-distributed-tracing-sampling-rate"),
    _ignored("enable-v2", _V2, switch=True),
    _ignored("experimental-enable-v2v3", _V2),
    _ignored("v2-deprecation", _V2),
    _ignored("proxy-failure-wait", _V2),
    _ignored("proxy-refresh-interval", _V2),
    _ignored("proxy-dial-timeout", _V2),
    _ignored("proxy-write-timeout", _V2),
    _ignored("proxy-read-timeout", _V2),
    _ignored("discovery-fallback", _DISCOVERY_OPTION),
    _ignored("discovery-proxy", _DISCOVERY_OPTION),
    _ignored("discovery-srv-name", _DISCOVERY_OPTION),
    _ignored("discovery-dial-timeout", _DISCOVERY_OPTION, keys=("discovery-config.client.dial-timeout",)),
    _ignored("discovery-request-timeout", _DISCOVERY_OPTION, keys=("discovery-config.client.request-timeout",)),
    _ignored("discovery-keepalive-time", _DISCOVERY_OPTION, keys=("discovery-config.client.keepalive-time",)),
    _ignored("discovery-keepalive-timeout", _DISCOVERY_OPTION, keys=("discovery-config.client.keepalive-timeout",)),
    _ignored(
        "discovery-insecure-transport",
        _DISCOVERY_OPTION,
        switch=True,
        keys=("discovery-config.client.secure.insecure-transport",),
    ),
    _ignored(
        "discovery-insecure-skip-tls-verify",
        _DISCOVERY_OPTION,
        switch=True,
        keys=("discovery-config.client.secure.insecure-skip-tls-verify",),
    ),
    _ignored("discovery-cert", _DISCOVERY_OPTION, keys=("discovery-config.client.secure.cert",)),
    _ignored("discovery-key", _DISCOVERY_OPTION, keys=("discovery-config.client.secure.key",)),
    _ignored("discovery-cacert", _DISCOVERY_OPTION, keys=("discovery-config.client.secure.cacert",)),
    _ignored("discovery-user", _DISCOVERY_OPTION, keys=("discovery-config.client.auth.username",)),
    _ignored("discovery-password", _DISCOVERY_OPTION, keys=("discovery-config.client.auth.password",)),
    _ignored("config", "etcd ignores this flag too. The configuration file is set by --config-file.", switch=True),
    *(_ignored(name, "etcd ignores this flag too.", switch=True) for name in _OBSOLETE),
    # Refused.
    _discovery("discovery"),
    _discovery("discovery-srv"),
    _discovery("discovery-endpoints", keys=("discovery-config.client.endpoints",)),
    _discovery("discovery-token", keys=("discovery-config.token",)),
    _refused(
        "proxy",
        values.choice("off", "on", "readonly", false="off", true="on"),
        "The v2 proxy is not supported, and the process would start as a member instead. "
        "Remove the setting and connect clients to the members.",
        conditions.proxy,
        bootstrap_only=True,
    ),
    _refused(
        "host-whitelist",
        values.names,
        "The Host header is not checked, so client URLs without TLS would be open to DNS rebinding. "
        "Use https for all client URLs, or remove the setting.",
        conditions.host_whitelist,
    ),
    _refused(
        "peer-skip-client-san-verification",
        values.boolean,
        "A member's source address is never compared with its certificate, so false cannot be enforced. "
        "Remove the setting, and restrict members with --peer-cert-allowed-cn or --peer-cert-allowed-hostname.",
        conditions.skip_san_verification,
        switch=True,
        former="experimental-peer-skip-client-san-verification",
        keys=("peer-transport-security.skip-client-san-verification",),
    ),
)
"""Every setting of ``raftkv node``, in the order of the reference."""
FLAGS = tuple(flag for flag in SETTINGS if flag.treatment is Treatment.IMPLEMENTED)
"""The implemented settings. Each has a field in `NodeConfig`."""
WITHOUT_EFFECT = {flag.name: flag.help for flag in SETTINGS if flag.treatment is Treatment.IGNORED}
"""The settings that are accepted without effect at every value, with the reasons."""
BY_NAME = {name: flag for flag in SETTINGS for name in flag.names}
