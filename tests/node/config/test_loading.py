"""A member's flags and environment variables."""

from __future__ import annotations

from dataclasses import fields
from pathlib import Path

import pytest
from raftkv_node.config.checks import check_founding
from raftkv_node.config.errors import ConfigError
from raftkv_node.config.loading import parse_arguments
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.config.reference import flags_markdown
from raftkv_node.config.table import FLAGS

from tests.support.server.settings import ignored_settings

DOCS = Path(__file__).parents[3] / "docs" / "reference" / "flags.md"


def parse(*arguments: str, **environment: str) -> NodeConfig:
    return parse_arguments(arguments, environment)


def test_flags_and_member_config_fields_correspond_one_to_one() -> None:
    assert [field.name for field in fields(NodeConfig)] == [*(flag.field for flag in FLAGS), "bootstrap_refusal"]


def test_defaults_configure_a_single_member_as_in_etcd() -> None:
    config = parse()
    assert config.initial_cluster == (("default", ("http://localhost:2380",)),)
    assert config.data_dir == Path("default.raftkv")
    assert config.election_ticks == 10
    assert config.request_timeout_seconds == 7.0


def test_flags_are_parsed_with_go_syntax() -> None:
    config = parse("-name=n1", "--data-dir", "d", "--pre-vote=false", "--strict-reconfig-check", "--adr-size", "8Mi")
    assert (config.name, config.data_dir, config.pre_vote, config.adr_size) == ("n1", Path("d"), False, 8 << 20)
    assert config.strict_reconfig_check


def test_precedence_is_flag_then_raftkv_variable_then_etcd_variable() -> None:
    environment = {"ETCD_NAME": "etcd", "RAFTKV_NAME": "ours", "ETCD_MAX_TXN_OPS": "7", "RAFTKV_MAX_TXN_OPS": ""}
    config = parse(**environment)
    assert (config.name, config.max_txn_ops) == ("ours", 7)
    assert parse("--name", "line", **environment).name == "line"


def test_duration_and_initial_cluster_are_parsed() -> None:
    config = parse(
        "--name", "b", "--initial-advertise-peer-urls", "http://b:2", "--initial-cluster", "a=http://a:1,b=http://b:2",
        "--adr-drain-interval", "1s500ms",
    )  # fmt: skip
    assert config.initial_cluster == (("a", ("http://a:1",)), ("b", ("http://b:2",)))
    assert config.adr_drain_interval == 1.5


@pytest.mark.parametrize("written", ["http://[fd00::1]:2379", "http://fd00::1:2379"])
def test_an_ipv6_address_needs_no_brackets_before_its_port(written: str) -> None:
    (address,) = parse("--listen-client-urls", written).listen_client_urls
    assert (address.host, address.port, address.url) == ("fd00::1", 2379, "http://[fd00::1]:2379")


@pytest.mark.parametrize(
    ("arguments", "sentence"),
    [
        (["--no-such"], "--no-such is not a flag"),
        (["--quota-backend-byte=1"], "not a flag of raftkv node; did you mean --quota-backend-bytes"),
        (["--experimental-initial-corupt-check"], "did you mean --experimental-initial-corrupt-check"),
        (["stray"], "'stray' is not a flag"),
        (["--name"], "--name requires a value"),
        (["--adr-size", "200Mi"], "--adr-size must be between 4Mi and 100Mi"),
        (["--adr-path=/a", "--adr-medium=local-disk", "--adr-size=1025Mi"], "--adr-size must be between 4Mi and 1Gi"),
        (["--adr-path=/a", "--adr-medium=local-disk", "--adr-size=1Gi", "--max-request-bytes=52428800"], "48 MiB"),
        (["--adr-medium=local-disk"], "--adr-medium=local-disk requires --adr-path"),
        (["--adr-path=/a", "--adr-medium=memory"], "set --minimum-durability=process"),
        (["--adr-survives-power-loss"], "requires an --adr-path on a local disk or on persistent memory"),
        (["--adr-path=/a", "--adr-medium=memory", "--adr-survives-power-loss"], "on a local disk or on persistent"),
        (["--adr-restorable"], "--adr-restorable requires --adr-path"),
        (["--adr-size", "lots"], "--adr-size: 'lots' is not a size"),
        (["--listen-client-urls", "localhost"], "is not a URL"),
        (["--listen-client-urls", "http://fd00::1"], "is not a URL"),
        (["--listen-client-urls", "http://localhost:99999"], "is not a URL"),
        (["--election-timeout", "200"], "must be at least five times"),
        (["--heartbeat-interval", "-5"], "not a positive number"),
        (["--metrics-prefixes", r"/a/,/b\c"], r"neither \\ nor part of \xNN"),
        (["--metrics-prefixes", "/a/," + "b" * 257], "bbb... is longer than 256 bytes"),
        (
            ["--metrics-prefixes", ",".join(map(str, range(51)))],
            "--metrics-prefixes: 51 prefixes exceed the maximum of 50",
        ),
        (["--minimum-durability", "best"], "not one of power, kernel, process"),
        (["--operated", "--initial-cluster", "default=http://localhost:2380"], "are mutually exclusive"),
        (["--listen-client-urls", "https://localhost:1"], "requires --cert-file"),
        (["--listen-metrics-urls", "https://localhost:1"], "requires --cert-file"),
        (["--client-tls", "both"], "--client-tls=both requires --cert-file and --key-file"),
        (["--metrics-tls", "required"], "--metrics-tls=required requires --cert-file and --key-file"),
        (["--peer-tls", "both"], "--peer-tls=both requires --peer-cert-file and --peer-key-file"),
        (
            ["--initial-cluster", "default=http://localhost:2380,b=https://b:2380"],
            "an https URL in --initial-cluster requires --peer-trusted-ca-file",
        ),
        (["--cert-file", "x"], "must be set together"),
        (["--pre-vote=perhaps"], "neither true nor false"),
        (["--adr-path=p", "--adr-size=4Mi", "--max-request-bytes=1572865"], "must be at most 3/8 of --adr-size"),
        ([f"--max-request-bytes={(48 << 20) + 1}"], "must be at most 50331648"),
    ],
)
def test_invalid_flags_are_reported_in_one_line(arguments: list[str], sentence: str) -> None:
    with pytest.raises(ConfigError) as raised:
        parse(*arguments)
    assert sentence in str(raised.value)
    assert "\n" not in str(raised.value)


@pytest.mark.parametrize(
    ("listed", "sentence"),
    [
        ("other=http://o:1", "does not list this member (default)"),
        ("default=http://o:1", "--initial-advertise-peer-urls has http://localhost:2380"),
        ("default=http://localhost:2380,b=http://localhost:2380", "lists a URL twice"),
    ],
)
def test_inconsistent_initial_cluster_is_refused_at_bootstrap(listed: str, sentence: str) -> None:
    config = parse("--initial-cluster", listed)
    with pytest.raises(ConfigError) as raised:
        check_founding(config)
    assert sentence in str(raised.value)


def test_invalid_environment_variable_is_named_in_the_error() -> None:
    with pytest.raises(ConfigError, match="ETCD_MAX_TXN_OPS: 'many' is not a whole number"):
        parse(ETCD_MAX_TXN_OPS="many")


KUBEADM = """
    --advertise-client-urls=https://192.168.0.2:2379 --cert-file={pem} --client-cert-auth=true --data-dir=/var/lib/etcd
    --experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s
    --feature-gates=InitialCorruptCheck=true --initial-advertise-peer-urls=https://192.168.0.2:2380
    --initial-cluster=n1=https://192.168.0.2:2380 --initial-cluster-state=new --key-file={pem}
    --listen-client-urls=https://127.0.0.1:2379,https://192.168.0.2:2379 --listen-metrics-urls=http://127.0.0.1:2381
    --listen-peer-urls=https://192.168.0.2:2380 --name=n1 --peer-cert-file={pem} --peer-client-cert-auth=true
    --peer-key-file={pem} --peer-trusted-ca-file={pem} --snapshot-count=10000 --trusted-ca-file={pem}
    --watch-progress-notify-interval=5s
"""


def test_kubeadm_flags_are_accepted_and_ignored_ones_are_reported(tmp_path: Path) -> None:
    pem = tmp_path / "pem"
    pem.touch()
    arguments = KUBEADM.format(pem=pem).split()
    assert parse(*arguments).watch_progress_notify_interval == 5
    ignored = ignored_settings(arguments, {})
    assert [one.names for one in ignored] == [("--snapshot-count",)]
    assert "--log-retention-entries" in ignored[0].reason
    assert parse(*arguments).checks_at_start


def test_feature_gates_enable_corruption_checks() -> None:
    assert not parse().checks_at_start and not parse().checks_compactions
    assert parse("--feature-gates=CompactHashCheck=true,InitialCorruptCheck=false").checks_compactions
    assert parse("--experimental-compact-hash-check-enabled").checks_compactions
    assert parse("--experimental-corrupt-check-time", "4h").corrupt_check_time == 14400
    (ignored,) = ignored_settings(["--feature-gates=StopGRPCServiceOnDefrag=true,CompactHashCheck=true"], {})
    assert ignored == (("--feature-gates",), "RaftKV has no feature gate StopGRPCServiceOnDefrag.")
    with pytest.raises(ConfigError, match="'CompactHashCheck' is not of the form name=true"):
        parse("--feature-gates=CompactHashCheck")


def test_experimental_flag_name_is_accepted_as_an_alias() -> None:
    assert parse("--experimental-watch-progress-notify-interval", "7s").watch_progress_notify_interval == 7
    assert parse(ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL="8s").watch_progress_notify_interval == 8
    assert ignored_settings([], {"ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL": "8s"}) == []


def test_progress_notify_interval_has_the_default_and_minimum_of_etcd() -> None:
    assert parse().watch_progress_notify_interval == 600
    assert parse("--watch-progress-notify-interval=0").watch_progress_notify_interval == 600
    assert parse("--watch-progress-notify-interval=0s").watch_progress_notify_interval == 600
    assert parse("--watch-progress-notify-interval=1ms").watch_progress_notify_interval == 0.1


def test_ignored_environment_variables_only_cause_warnings() -> None:
    environment = {
        "ETCD_NAME": "n1",
        "ETCD_SNAPSHOT_COUNT": "10000",
        "ETCD_QUOTA_BACKEND_BYTE": "8589934592",
        "ETCD_ROOT_PASSWORD": "secret",
        "ETCD_UNSET": "",
        "ETCDCTL_API": "3",
        "RAFTKV_NAME": "n1",
        "RAFTKV_NODE_NAME": "host-1",
        "RAFTKV_QUOTA_BACKEND": "8589934592",
    }
    assert parse(**environment).name == "n1"
    ignored = {one.names: one.reason for one in ignored_settings([], environment)}
    assert list(ignored) == [
        ("ETCD_QUOTA_BACKEND_BYTE",),
        ("ETCD_ROOT_PASSWORD",),
        ("ETCD_SNAPSHOT_COUNT",),
        ("RAFTKV_QUOTA_BACKEND",),
    ]
    assert "did you mean RAFTKV_QUOTA_BACKEND_BYTES?" in ignored["RAFTKV_QUOTA_BACKEND",]
    assert "did you mean ETCD_QUOTA_BACKEND_BYTES" in ignored["ETCD_QUOTA_BACKEND_BYTE",]
    assert "--log-retention-entries" in ignored["ETCD_SNAPSHOT_COUNT",]
    assert "secret" not in str(ignored)


def test_kubernetes_service_link_variables_cause_a_single_warning() -> None:
    links = {
        "ETCD_PORT": "tcp://10.0.0.1:2379",
        "ETCD_PORT_2379_TCP": "tcp://10.0.0.1:2379",
        "ETCD_PORT_2379_TCP_ADDR": "10.0.0.1",
        "ETCD_PORT_2379_TCP_PORT": "2379",
        "ETCD_PORT_2379_TCP_PROTO": "tcp",
        "ETCD_SERVICE_HOST": "10.0.0.1",
        "ETCD_SERVICE_PORT": "2379",
        "ETCD_SERVICE_PORT_CLIENT": "2379",
        "ETCD_CLIENT_SERVICE_HOST": "10.0.0.2",
    }
    parse(**links)
    (ignored,) = ignored_settings([], links)
    assert ignored.names == tuple(sorted(links))
    assert "Service" in ignored.reason


def test_flag_reference_in_the_docs_is_up_to_date() -> None:
    assert flags_markdown() in DOCS.read_text()


@pytest.mark.parametrize(
    "variable",
    ["ETCD_NAME", "ETCD_DATA_DIR", "ETCD_WAL_DIR", "ETCD_CONFIG_FILE", "ETCD_INITIAL_CLUSTER_TOKEN", "RAFTKV_ADR_PATH"],
)
def test_a_name_or_path_with_a_control_character_is_refused(variable: str) -> None:
    with pytest.raises(ConfigError, match=f"{variable}: .* Windows line ends"):
        parse(**{variable: "data\r"})
    with pytest.raises(ConfigError, match=f"{variable}: .* control character; remove it"):
        parse(**{variable: "da\tta"})


def test_a_carriage_return_is_harmless_in_a_list_and_is_named_where_it_fails_a_parser() -> None:
    assert parse(ETCD_LISTEN_CLIENT_URLS="http://127.0.0.1:1\r").listen_client_urls[0].port == 1
    with pytest.raises(ConfigError, match="Windows line ends"):
        parse(ETCD_INITIAL_CLUSTER_STATE="new\r")
