"""Replays the metrics of a real cluster at common scrape intervals, with the windows that Grafana would choose."""

import json
import re
import subprocess

import pytest

from tests.deployment.e2e.scraping import DASHBOARDS, substitute_variables
from tests.support.polling import wait_until
from tests.support.server.processes import cluster
from tests.support.writer import Writer
from tools.debian import unpacked

pytestmark = pytest.mark.slow

DATA_SOURCE_SECONDS = 15
"""The scrape interval that Grafana assumes by default."""
REPLAY_SECONDS = 600
PANELS = [panel for path in DASHBOARDS for panel in json.loads(path.read_text())["panels"] if "targets" in panel]
OPERATOR = 'namespace="raftkv-system",exported_namespace="shop",cluster="demo"'
OTHER_SERIES = (
    f"raftkv_operator_backup_last_success_timestamp_seconds{{{OPERATOR}}}",
    f'ALERTS{{alertname="RaftKVStalled",alertstate="firing",{OPERATOR}}}',
)


def rate_interval_seconds(panel, target):
    """Grafana's `$__rate_interval` for a short time range. Only a query's Min step replaces the scrape interval."""

    def minimum_seconds(holder):
        text = holder.get("interval", f"{DATA_SOURCE_SECONDS}s")
        return int(text[:-1]) * {"s": 1, "m": 60}[text[-1]]

    return max(minimum_seconds(panel) + minimum_seconds(target), 4 * minimum_seconds(target))


def scrape(members):
    """Returns the value of each series that a panel uses."""
    used, values = set(re.findall(r"\w+", json.dumps(PANELS))), {}
    for member in members:
        target = f'job="raftkv",instance="{member.name}",namespace="shop",cluster="demo"'
        page = member.get("/metrics")[1] + "up 1\n"
        for name, labels, value in re.findall(r"^(\w+)(?:{(.*)})? (\S+)$", page, re.MULTILINE):
            if name in used:
                values[name, f"{target},{labels}"] = float(value)
    return values


@pytest.fixture(scope="module")
def recording(tmp_path_factory):
    """One scrape of three members that have served writes."""
    required = ("etcd_network_peer_round_trip_time_seconds_bucket", "etcd_disk_backend_commit_duration_seconds_bucket")
    required += ("raftkv_volume_size_bytes", "raftkv_quorum_completed_total", "etcd_server_is_leader")

    def complete_scrape():
        values = scrape(made.members)
        return values if {name for (name, _), value in values.items() if value}.issuperset(required) else None

    with (
        cluster(tmp_path_factory.mktemp("members"), 3, "adr", ("--minimum-durability=process",)) as made,
        Writer(made.leader().endpoint, threads=1, pause_seconds=0.01) as writer,
    ):
        wait_until("writes", lambda: len(writer.history.acknowledged) > 20)
        return wait_until("a value for each metric", complete_scrape, interval_seconds=0.5)


@pytest.mark.parametrize("scrape_seconds", [15, 30, 60])
def test_every_panel_has_data_at_grafanas_default_settings(recording, scrape_seconds, tmp_path):
    count = REPLAY_SECONDS // scrape_seconds
    series = [{"series": name, "values": f"1+0x{count}"} for name in OTHER_SERIES]
    for (name, labels), value in recording.items():
        step = value if name.endswith(("_total", "_bucket", "_sum", "_count")) else 0
        series.append({"series": f"{name}{{{labels}}}", "values": f"{value:f}+{step:f}x{count}"})
    checks = []
    for panel in PANELS:
        for target in panel["targets"]:
            window = f"{rate_interval_seconds(panel, target)}s"
            variables = {"namespace": "shop", "cluster": "demo", "__rate_interval": window}
            has_number = f"group(({substitute_variables(target['expr'], variables)}) > -Inf) # {panel['title']}"
            # The window holds the fewest samples just before a scrape.
            moment = f"{REPLAY_SECONDS - 1}s"
            checks.append({"expr": has_number, "eval_time": moment, "exp_samples": [{"labels": "{}", "value": 1}]})
    case = {"interval": f"{scrape_seconds}s", "input_series": series, "promql_expr_test": checks}
    (tmp_path / "test.json").write_text(json.dumps({"tests": [case]}))
    subprocess.run([unpacked(("promtool",)) / "promtool", "test", "rules", tmp_path / "test.json"], check=True)
