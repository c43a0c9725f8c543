"""The etcd-compatible ``--config-file``."""

from __future__ import annotations

from pathlib import Path

import pytest
from raftkv_node.config.errors import ConfigError
from raftkv_node.config.loading import parse_arguments
from raftkv_node.config.node_config import NodeConfig

from tests.support.server.settings import ignored_settings

# The settings of etcd's own sample, some of them filled in.
_SAMPLE = """
name: 'n1'
data-dir: /var/lib/raftkv
wal-dir:
snapshot-count: 10000
heartbeat-interval: 200
election-timeout: 2000
quota-backend-bytes: 0
listen-peer-urls: http://10.0.0.1:2380
listen-client-urls: http://10.0.0.1:2379,http://127.0.0.1:2379
max-snapshots: 5
cors:
initial-advertise-peer-urls: http://10.0.0.1:2380
advertise-client-urls: http://10.0.0.1:2379
discovery:
initial-cluster: n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: false
enable-pprof: false
client-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
peer-transport-security:
  cert-file: {certificate}
  key-file: {certificate}
  client-cert-auth: true
  trusted-ca-file: {certificate}
  auto-tls: true
log-level: debug
experimental-watch-progress-notify-interval: 5000000000
auto-compaction-retention: "1"
"""


@pytest.fixture
def sample(tmp_path: Path) -> Path:
    certificate = tmp_path / "it.pem"
    certificate.touch()
    path = tmp_path / "etcd.conf.yml"
    path.write_text(_SAMPLE.format(certificate=certificate))
    return path


def test_etcd_sample_config_is_parsed(sample: Path) -> None:
    config = parse_arguments([f"--config-file={sample}"], {})
    assert (config.name, config.data_dir) == ("n1", Path("/var/lib/raftkv"))
    assert [one.url for one in config.listen_client_urls] == ["http://10.0.0.1:2379", "http://127.0.0.1:2379"]
    assert [name for name, _ in config.initial_cluster] == ["n1", "n2"]
    assert (config.election_timeout, config.strict_reconfig_check, config.log_level) == (2000, False, "debug")
    assert (config.client_cert_auth, config.peer_client_cert_auth) == (False, True)
    assert config.peer_cert_file == sample.with_name("it.pem")
    assert config.watch_progress_notify_interval == 5
    assert config.compaction_seconds == 3600


def test_settings_without_effect_are_reported(sample: Path) -> None:
    said = {one.names: one.reason for one in ignored_settings([f"--config-file={sample}"], {})}
    assert sorted(said) == [
        (f"{sample}: enable-pprof",),
        (f"{sample}: max-snapshots",),
        (f"{sample}: peer-transport-security.auto-tls",),
        (f"{sample}: peer-transport-security.client-cert-auth",),
        (f"{sample}: snapshot-count",),
    ]


def test_config_file_overrides_flags_and_variables_with_a_warning(sample: Path) -> None:
    arguments = ["--name", "another"]
    environment = {"ETCD_CONFIG_FILE": str(sample), "ETCD_DATA_DIR": "/elsewhere", "RAFTKV_ZONE": ""}
    config = parse_arguments(arguments, environment)
    assert (config.name, config.data_dir) == ("n1", Path("/var/lib/raftkv"))
    assert ("--name", "ETCD_DATA_DIR") in [one.names for one in ignored_settings(arguments, environment)]


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("election-timeout: soon", "FILE: election-timeout: 'soon' is not a whole number"),
        ("[1, 2]", "--config-file: FILE: the file has no settings of the form name: value"),
        ("name: [", "--config-file: FILE: the file is not valid YAML"),
        ("peer-transport-security: yes", "--config-file: FILE: peer-transport-security must be a mapping of settings"),
    ],
)
def test_invalid_config_error_names_the_file_and_the_problem(tmp_path: Path, text: str, sentence: str) -> None:
    path = tmp_path / "it"
    path.write_text(text)
    with pytest.raises(ConfigError) as refused:
        parse_arguments(["--config-file", str(path)], {})
    assert str(refused.value).startswith(sentence.replace("FILE", str(path)))


def test_missing_config_file_is_reported(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="No such file"):
        parse_arguments(["--config-file", str(tmp_path / "it")], {})


@pytest.mark.parametrize(
    ("key", "text", "expected"),
    [
        ("quota-backend-bytes", "8e+09", 8_000_000_000),
        ("quota-backend-bytes", "2.5E9", 2_500_000_000),
        ("watch-progress-notify-interval", "5e+09", 5.0),
        ("initial-cluster-token", "2024-05-01", "2024-05-01"),
        ("initial-cluster-token", "2024-13-01T10:00:00Z", "2024-13-01T10:00:00Z"),
        ("initial-cluster-token", "12e34", "12e34"),
        ("auth-token-ttl", "0", 300),
        ("bcrypt-cost", "0", 10),
    ],
)
def test_yaml_values_such_as_scientific_notation_and_dates_are_parsed_as_the_type_of_their_setting(
    tmp_path: Path, key: str, text: str, expected: object
) -> None:
    (tmp_path / "etcd.yaml").write_text(f"{key}: {text}\n")
    config = parse_arguments([f"--config-file={tmp_path}/etcd.yaml"], {})
    assert getattr(config, key.replace("-", "_")) == expected


def parse_file(directory: Path, text: str) -> NodeConfig:
    (directory / "etcd.yaml").write_text(text)
    return parse_arguments([f"--config-file={directory}/etcd.yaml"], {})


@pytest.mark.parametrize("line", ["name: {}", "data-dir: {}", "initial-cluster-token: {}", "log-outputs: [a, {}]"])
@pytest.mark.parametrize("typed", ["no", "On", "010", "0x1f", "1_000", "1.10", "12:30"])
def test_a_text_that_yaml_would_change_must_be_quoted(tmp_path: Path, line: str, typed: str) -> None:
    with pytest.raises(ConfigError, match=f'quote it as "{typed}"'):
        parse_file(tmp_path, line.format(typed))
    assert typed in repr(parse_file(tmp_path, line.format(f'"{typed}"')))


def test_other_unquoted_values_and_a_file_from_windows_are_accepted(tmp_path: Path) -> None:
    lines = ("name: 10", "zone: true", "pre-vote: no", "max-txn-ops: 1_000", "user-weights: {no: 3}", "proxy: 'off'")
    config = parse_file(tmp_path, "\ufeff" + "\r\n".join(lines))
    assert (config.name, config.zone, config.pre_vote, config.max_txn_ops) == ("10", "true", False, 1000)
    assert config.user_weights == {"no": 3}
