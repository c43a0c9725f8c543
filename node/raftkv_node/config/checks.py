"""Checks for combinations of settings. Each raises `ConfigError`."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

from raftkv_node.config.errors import ConfigError
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.config.urls import Address

MAX_REQUEST_BYTES = 48 << 20
"""Maximum of --max-request-bytes. A request must fit into one 64 MiB frame between members."""
_TLS_FILES = (
    *("cert_file", "key_file", "trusted_ca_file", "client_crl_file"),
    *("peer_cert_file", "peer_key_file", "peer_trusted_ca_file", "peer_crl_file"),
    *("peer_client_cert_file", "peer_client_key_file"),
)


def check(config: NodeConfig, given: Collection[str]) -> None:
    """Runs the checks that apply to every start. `given` holds the names of the settings that were set explicitly."""
    if not config.name:
        raise ConfigError("--name is empty")
    _check_urls(config)
    _check_log_buffer(config)
    _check_times_and_sizes(config)
    _check_tls(config)
    _check_audit_log(config)
    if config.force_new_cluster_accept_loss and not config.force_new_cluster:
        raise ConfigError("--force-new-cluster-accept-loss requires --force-new-cluster")
    if config.found_anew and not config.operated:
        raise ConfigError("--found-anew requires --operated; for a standalone member, use --force-new-cluster")
    if config.operated and "initial-cluster" in given:
        raise ConfigError(
            "--operated and --initial-cluster are mutually exclusive, because the operator assigns the member's "
            "identity"
        )


def check_founding(config: NodeConfig) -> None:
    """Checks the bootstrap settings, such as --initial-cluster. Raises :class:`ConfigError` if they are unusable.

    Only a member's first start uses them, so a member whose URLs have changed does not need to update them.
    """
    if config.bootstrap_refusal:
        raise ConfigError(config.bootstrap_refusal)
    if not config.operated:
        check_founders(config.name, config.initial_advertise_peer_urls, config.initial_cluster)


def check_founders(
    name: str, advertised: Iterable[Address], initial_cluster: Sequence[tuple[str, tuple[str, ...]]]
) -> None:
    """Checks that --initial-cluster lists this member with exactly its advertised peer URLs, and no URL twice."""
    members = dict(initial_cluster)
    if name not in members:
        raise ConfigError(f"--initial-cluster does not list this member ({name}); check --name")
    own = sorted(address.url for address in advertised)
    if sorted(members[name]) != own:
        raise ConfigError(
            f"--initial-cluster has {','.join(members[name])} for {name}, "
            f"--initial-advertise-peer-urls has {','.join(own)}"
        )
    urls = [url for _, listed in initial_cluster for url in listed]
    if len(urls) != len(set(urls)):
        raise ConfigError("--initial-cluster lists a URL twice")


def _check_log_buffer(config: NodeConfig) -> None:
    on_local_disk = config.adr_medium == "local-disk"
    if config.adr_path is None and config.adr_medium != "auto":
        raise ConfigError(f"--adr-medium={config.adr_medium} requires --adr-path")
    if config.adr_path is None and config.adr_restorable:
        raise ConfigError("--adr-restorable requires --adr-path")
    if config.adr_survives_power_loss and (config.adr_path is None or config.adr_medium == "memory"):
        raise ConfigError("--adr-survives-power-loss requires an --adr-path on a local disk or on persistent memory")
    if config.adr_medium == "memory" and config.minimum_durability != "process":
        raise ConfigError(
            "--adr-medium=memory loses acknowledged writes if a majority of the hosts fail at once; "
            "to accept that, set --minimum-durability=process"
        )
    maximum_bytes, maximum = (1 << 30, "1Gi") if on_local_disk else (100 << 20, "100Mi")
    if not 4 << 20 <= config.adr_size <= maximum_bytes:
        raise ConfigError(f"--adr-size must be between 4Mi and {maximum}")


def _check_times_and_sizes(config: NodeConfig) -> None:
    if config.election_timeout < 5 * config.heartbeat_interval:
        raise ConfigError("--election-timeout must be at least five times --heartbeat-interval")
    if config.election_timeout > 50_000:
        raise ConfigError("--election-timeout must be at most 50000 ms")
    if not 0 < config.adr_drain_interval <= 60:
        raise ConfigError("--adr-drain-interval must be between 0 and 60s")
    if not 64 << 10 <= config.adr_drain_size <= 100 << 20:
        raise ConfigError("--adr-drain-size must be between 64Ki and 100Mi")
    if config.log_retention_bytes < 256 << 10:
        raise ConfigError("--log-retention-bytes must be at least 256Ki")
    if config.quota_backend_bytes > 1 << 40:
        raise ConfigError("--quota-backend-bytes must be at most 1 TiB")
    if config.auto_compaction_mode == "revision" and not isinstance(config.auto_compaction_retention, int):
        raise ConfigError("--auto-compaction-mode=revision requires a whole number as --auto-compaction-retention")
    if config.adr_path is not None and config.max_request_bytes > config.adr_size * 3 // 8:
        raise ConfigError("--max-request-bytes must be at most 3/8 of --adr-size")
    if config.max_request_bytes > MAX_REQUEST_BYTES:
        raise ConfigError(f"--max-request-bytes must be at most {MAX_REQUEST_BYTES} (48 MiB)")


def _check_audit_log(config: NodeConfig) -> None:
    for field in ("audit_write_prefixes", "audit_read_prefixes"):
        if getattr(config, field) and not config.audit_log_path:
            raise ConfigError(f"{_flag(field)} requires --audit-log-path")
    if config.audit_log_max_size < 1 << 20:
        raise ConfigError("--audit-log-max-size must be at least 1Mi")
    if config.audit_log_path and Path(config.audit_log_path).absolute() in {
        Path(name).absolute() for name in config.log_outputs
    }:
        raise ConfigError(
            f"--audit-log-path: {config.audit_log_path} is also in --log-outputs; use another destination"
        )


def _check_urls(config: NodeConfig) -> None:
    for field in ("listen_client_urls", "listen_peer_urls", "initial_advertise_peer_urls", "advertise_client_urls"):
        if not getattr(config, field):
            raise ConfigError(f"{_flag(field)} is empty")
    grpc = {(url.host, url.port, url.path) for url in config.listen_client_urls}
    for url in config.listen_client_http_urls:
        if (url.port or url.unix) and (url.host, url.port, url.path) in grpc:
            raise ConfigError(f"--listen-client-http-urls: {url.url} is also in --listen-client-urls; use another port")


def _check_tls(config: NodeConfig) -> None:
    if config.tls_min_version == "TLS1.3" and config.tls_max_version == "TLS1.2":
        raise ConfigError("--tls-min-version is higher than --tls-max-version")
    _check_certificate(config, "", config.all_client_urls + config.listen_metrics_urls, ("client_tls", "metrics_tls"))
    _check_certificate(config, "peer_", config.listen_peer_urls, ("peer_tls",))
    _check_pair(config, "peer_client_")
    _check_verification(config, "client", "trusted_ca_file", ("client_cert_auth", "metrics_client_cert_auth"))
    _check_verification(config, "peer", "peer_trusted_ca_file", ("peer_client_cert_auth",))
    generated = config.peer_auto_tls and config.peer_cert_file is None
    if config.peer_trusted_ca_file is None and not generated:
        if config.peer_tls != "url":
            raise ConfigError(
                f"--peer-tls={config.peer_tls} requires --peer-trusted-ca-file to verify the members' certificates"
            )
        others = [url for name, urls in config.initial_cluster if name != config.name for url in urls]
        if any(url.startswith("https:") for url in others):
            raise ConfigError(
                "an https URL in --initial-cluster requires --peer-trusted-ca-file to verify that member's certificate"
            )
    for field in _TLS_FILES:
        path = getattr(config, field)
        if path is not None and not path.is_file():
            raise ConfigError(f"{path} cannot be read: no such file")


def _check_certificate(config: NodeConfig, side: str, urls: Sequence[Address], modes: Sequence[str]) -> None:
    """Checks that a certificate is configured if any of the listeners uses TLS."""
    _check_pair(config, side)
    if getattr(config, f"{side}cert_file") or getattr(config, f"{side}auto_tls"):
        return
    needed = f"{_flag(f'{side}cert_file')} and {_flag(f'{side}key_file')}"
    if any(url.tls for url in urls):
        raise ConfigError(f"an https URL requires {needed}")
    for mode in modes:
        if getattr(config, mode) != "url":
            raise ConfigError(f"{_flag(mode)}={getattr(config, mode)} requires {needed}")


def _check_pair(config: NodeConfig, prefix: str) -> None:
    cert, key = f"{prefix}cert_file", f"{prefix}key_file"
    if (getattr(config, cert) is None) != (getattr(config, key) is None):
        raise ConfigError(f"{_flag(cert)} and {_flag(key)} must be set together")


def _check_verification(config: NodeConfig, side: str, ca: str, switches: Sequence[str]) -> None:
    """Checks that each restriction on certificates has a CA, and that the restrictions do not conflict.

    Without a CA no certificate is requested, so a restriction would silently admit everybody.
    """
    common_names, hostnames = f"{side}_cert_allowed_cn", f"{side}_cert_allowed_hostname"
    for field in (*switches, f"{side}_crl_file", common_names, hostnames):
        if getattr(config, field) and getattr(config, ca) is None:
            raise ConfigError(f"{_flag(field)} requires {_flag(ca)}")
    if getattr(config, common_names) and getattr(config, hostnames):
        raise ConfigError(f"{_flag(common_names)} and {_flag(hostnames)} are mutually exclusive; remove one")


def _flag(field: str) -> str:
    return "--" + field.replace("_", "-")
