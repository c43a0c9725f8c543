"""A pytest plugin that decides which command runs each test: `pytest --suite NAME`.

Every test gets one marker for its level, which is the first command that runs it:

=============  ===============  =====================================================================
`level_quick`  `make test`      unmarked tests, and the first case of each `sample`
`level_ci`     `make test-ci`   tests that are marked `slow`, or use a shared fixture
`level_all`    `make test-all`  tests that are marked `long`, and slow ones in `ONLY_IN_TEST_ALL`
=============  ===============  =====================================================================

Every test also gets one marker for its group, which says what it runs on. `SUITES` selects by these two markers.
Without `--suite`, pytest runs all requested tests, except that those marked `long` require `LONG=1`.

The lists below contain prefixes of test IDs.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

import pytest

SLOW = (
    "tests/benchmarks/",
    "tests/deployment/",
    "tests/faults/damage/",
    "tests/faults/simulation/",
    "tests/interop/control_plane/",
    "tests/node/adr/test_state_exploration.py",
    "tests/node/backup/test_archive.py",
    "tests/playground/e2e/",
)
"""Tests that count as marked `slow`, because they download large binaries or take long together."""

ONLY_IN_TEST_ALL = (
    # The benchmark harness. The tests of the product's instruction and request counts stay in CI.
    "tests/benchmarks/test_compare_with_etcd.py",
    "tests/benchmarks/test_feature_groups.py",
    "tests/benchmarks/test_pods.py",
    "tests/benchmarks/test_media_targets.py",
    "tests/benchmarks/test_request_stages.py",
    "tests/benchmarks/test_scale.py",
    # Repetitions of a test that CI runs, with another cluster or a longer history.
    "tests/faults/chaos/test_chaos.py::test_members_of_two_releases_",
    "tests/node/adr/test_state_exploration.py::test_long_random_",
    # Tests of a harness, and a third party's suite, which `make clients` also runs.
    "tests/faults/chaos/test_chaos.py::test_chaos_finds_the_injected_bug",
    "tests/faults/simulation/test_combined.py::test_a_run_is_reproduced_",
    "tests/faults/simulation/test_combined.py::test_an_injected_bug_",
    "tests/interop/applications/test_suites.py",
    "tests/node/bench/test_log_buffer.py::test_a_run_in_the_directories_",
    "tests/node/bench/test_workloads.py::test_bench_authenticates_",
    "tests/test_isolation.py::test_kubernetes_helm_etcdctl_",
    "tests/test_isolation.py::test_tests_on_an_existing_",
    # Scenarios on a playground. CI keeps a few, such as those of default access. It tests the operator's decisions on
    # the model, and the chart's installation and a restore on the real cluster.
    "tests/deployment/e2e/test_backup_resources.py::test_a_backup_during_scale_out_",
    "tests/deployment/e2e/test_chart.py::test_the_chart_can_be_installed_",
    "tests/deployment/e2e/test_helm_3.py",
    "tests/deployment/e2e/test_invalid_resources.py::test_power_durability_",
    "tests/deployment/e2e/test_namespace_deleted.py",
    "tests/deployment/e2e/test_refused_deletions.py",
    "tests/deployment/e2e/test_rejected_requests.py",
    "tests/deployment/e2e/test_restores.py",
    "tests/deployment/e2e/test_users.py::test_an_application_connects_",
    "tests/deployment/e2e/test_zones.py",
    "tests/node/follow/test_operated_cluster.py::test_an_operator_managed_cluster_replicates_",
    "tests/operator/test_process.py::test_the_operator_runs_as_a_user_id_",
    "tests/operator/test_process.py::test_the_operator_waits_for_its_crd_",
    # The playground itself, on which the demo and the remaining scenarios run.
    "tests/deployment/e2e/test_playground_page.py::test_members_killed_",
    "tests/playground/e2e/test_client.py",
    "tests/playground/e2e/test_control_plane.py::test_a_sample_can_create_",
    "tests/playground/e2e/test_control_plane.py::test_a_second_playground_",
    "tests/playground/e2e/test_host_storage.py",
    "tests/playground/e2e/test_hosts.py",
    "tests/playground/e2e/test_playground.py",
    # Long waits for a real API server. `make kubernetes` also runs them.
    "tests/interop/control_plane/test_api_server_storage.py::test_events_expire_",
    "tests/interop/control_plane/test_events_and_leases.py",
    "tests/interop/control_plane/test_full_store.py",
    # Long simulated periods and large clusters.
    "tests/chart/test_commit_latency.py::test_the_dashboard_shows_a_doubled_",
    "tests/faults/ageing/test_operator.py::test_a_schedule_keeps_its_retention_",
    "tests/faults/ageing/test_year.py",
    "tests/faults/simulation/test_far_members.py::test_leadership_moves_to_the_site_",
    "tests/node/server/membership/test_large_cluster.py",
    # The most expensive scenarios of the operator's model. CI keeps the sweeps of crashes while members or data move.
    "tests/operator/decide/bootstrap/test_restore_placement.py::test_the_first_member_on_the_backup_host_",
    "tests/operator/decide/membership/test_excluded_hosts.py::test_m10_the_release_converges_",
    "tests/operator/decide/membership/test_node_requests.py",
    "tests/operator/decide/membership/test_relocation.py::test_excluding_several_hosts_",
    "tests/operator/decide/membership/test_shared_hosts.py::test_a_scale_out_that_lacks_hosts_",
    "tests/operator/decide/security/test_default_access.py::test_the_user_app_is_created_despite_",
    "tests/operator/decide/storage/test_resize.py",
    "tests/operator/decide/test_hibernation.py::test_m17_a_bootstrap_interrupted_",
    # Reports of problems and waits between retries, in which no data is at risk.
    "tests/chart/test_alerts.py::test_every_alert_about_a_cluster_",
    "tests/node/cli/test_mistakes.py::test_commands_use_the_next_endpoint_",
    "tests/node/server/recovery/test_repairable_errors.py::test_a_permission_error_",
    "tests/operator/act/test_admission_webhooks.py::test_a_write_that_a_webhook_undoes_",
    "tests/operator/act/test_backoff.py::test_a_rejected_write_backs_off_",
    "tests/operator/diagnose/test_hidden_outages.py",
    "tests/operator/diagnose/test_messages.py",
    "tests/operator/diagnose/test_outages.py",
    "tests/operator/diagnose/test_unknown_errors.py",
    "tests/operator/diagnose/test_volumes.py",
)
"""Slow tests that CI omits, so that it finishes on a slow machine. The quick tests of a listed file still run.
`pytest PATH` runs all of them, unlike the tests that are marked `long`."""

TIMING = (
    "tests/deployment/e2e/test_invalid_resources.py",
    "tests/deployment/e2e/test_dashboard.py",
    "tests/deployment/e2e/test_zones.py",
    "tests/node/engine/test_deferred_frames.py",
    "tests/node/engine/test_keepalive.py",
    "tests/node/engine/test_socket_driver.py::test_socket_io_for_sequential_calls_runs_mostly_on_the_polling_thread",
    "tests/node/engine/test_socket_driver.py::test_io_thread_takes_over_",
    "tests/node/engine/test_socket_driver.py::test_poll_that_races_",
    "tests/node/engine/test_socket_driver.py::test_bursts_of_calls_are_served_by_the_io_thread",
    "tests/operator/clients/test_api_connection.py",
    "tests/operator/test_process.py",
    "tests/benchmarks/test_compare_with_etcd.py",
    "tests/benchmarks/test_operator_cost.py",
    "tests/playground/e2e/",
    "tests/playground/kubelet/test_processes.py",
    "tests/playground/kubelet/test_volumes.py",
    "tests/node/bench/test_workloads.py::test_mixed_workload_keeps_its_read_write_ratio",
    "tests/node/bench/test_workloads.py::test_requested_rate_is_maintained",
    "tests/node/bench/test_workloads.py::test_server_stall_counts_in_the_latency_of_every_delayed_call",
    "tests/node/bench/test_workloads.py::test_calls_delayed_by_a_server_stall_at_the_end_of_a_run_are_sent_or_reported_as_unsent",
    "tests/node/bench/test_nodes.py",
    "tests/node/server/runtime/test_descriptors.py",
    "tests/node/server/runtime/test_huge_pages.py",
    "tests/node/server/runtime/test_heap.py",
    "tests/node/server/runtime/test_threads.py",
    "tests/node/server/runtime/test_output.py",
    "tests/node/server/runtime/test_systemd.py",
)
"""Tests that measure rates, scheduling or memory, or that wait for other processes under a deadline. A busy machine
disturbs them, so `make test` omits them and CI retries them. Never add a test whose subject is durability or
consistency: a retry would hide a real violation."""

LONGEST = (
    "tests/deployment/image/",
    "tests/faults/chaos/",
    "tests/benchmarks/test_instructions.py",
    "tests/deployment/e2e/test_disk_retention.py",
    "tests/node/server/membership/test_large_cluster.py",
    "tests/faults/simulation/test_combined.py",
    "tests/faults/simulation/test_member_simulation.py",
    "tests/faults/simulation/test_lease_simulation.py",
)
"""Tests that take minutes. They start first, so that no worker is left running alone (`--no-loadscope-reorder`)."""

QUICK, CI, ALL = LEVELS = ("level_quick", "level_ci", "level_all")
SOURCES, COMPILED, CORE, MODEL = GROUPS = ("on_sources", "on_compiled", "on_core", "on_model")

GROUP_PATHS = {
    # The member, as wheels and images ship it.
    COMPILED: (
        "tests/benchmarks/test_instructions.py",
        "tests/faults/chaos/",
        "tests/faults/histories/",
        "tests/node/bench/",
        "tests/node/cli/test_completion.py",
        "tests/node/cli/test_main.py",
        "tests/node/config/",
        "tests/node/raft/",
        "tests/node/server/",
        "tests/node/store/",
        "tests/node/util/test_secret_files.py",
    ),
    # The simulation replaces parts of the server, so only the consensus core is compiled for it.
    CORE: ("tests/faults/simulation/",),
    # The operator on its in-memory model.
    MODEL: (
        "tests/operator/decide/",
        "tests/operator/diagnose/",
        "tests/operator/status/",
        "tests/operator/test_cluster_lifecycle.py",
        "tests/operator/test_long_outages.py",
        "tests/operator/test_properties.py",
    ),
}
"""All other tests, and those marked `interpreted` or `real_time`, belong to `SOURCES`."""


@dataclass(frozen=True)
class Selection:
    """The tests that are in one of these groups and at one of these levels."""

    groups: tuple[str, ...]
    levels: tuple[str, ...]

    def includes(self, markers: Collection[str], is_long_form: bool = False) -> bool:
        """The long form of a CI suite includes every level."""
        levels = LEVELS if is_long_form and CI in self.levels else self.levels
        return any(group in markers for group in self.groups) and any(level in markers for level in levels)


SUITES = {
    # These two run on the interpreted sources, because the compilation takes minutes.
    "quick": Selection(GROUPS, (QUICK,)),
    "host": Selection((SOURCES, COMPILED), (QUICK,)),
    # CI runs these after `quick`. They repeat a quick test only if its subject is compiled.
    "sources": Selection((SOURCES,), (CI,)),
    "compiled": Selection((COMPILED,), (QUICK, CI)),
    "simulation": Selection((CORE,), (QUICK, CI)),
    "model": Selection((MODEL,), (CI,)),
}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--suite", choices=SUITES, help="run only the tests of this suite (tests/support/levels.py)")


def pytest_configure(config: pytest.Config) -> None:
    for marker in (
        "slow: takes more than about 0.3 s with all its cases, so `make test` leaves it to `make test-ci`",
        "sample: `make test` runs its first case, although the test is slow",
        "long: runs only with LONG=1, as in `make test-all`",
        "interpreted(why): cannot run on the compiled modules",
        "real_time: depends on the real clock, so it cannot run at idle priority with the simulated tests around it",
        *(f"{name}: set by tests/support/levels.py" for name in (*LEVELS, *GROUPS, "timing")),
    ):
        config.addinivalue_line("markers", marker)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Ignores the files of other groups, some of which cannot be imported beside the compiled modules."""
    suite = SUITES.get(config.getoption("suite"))
    if suite is None or SOURCES in suite.groups:
        return None
    paths = [config.rootpath / path for group in suite.groups for path in GROUP_PATHS[group]]
    is_needed = any(path.is_relative_to(collection_path) or collection_path.is_relative_to(path) for path in paths)
    return None if is_needed else True


@pytest.hookimpl(tryfirst=True)  # `-m` must see the markers.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Marks the tests, deselects those that another command runs, and starts the longest tests first."""
    seen_functions = set()
    for item in items:
        item.add_marker(_group(item))
        if item.nodeid.startswith(TIMING):
            item.add_marker("timing")
        function = item.nodeid.partition("[")[0]
        item.add_marker(_level(item, is_first_case=function not in seen_functions))
        seen_functions.add(function)
    suite = SUITES.get(config.getoption("suite"))
    is_selected = {item: _is_selected(markers_of(item), suite) for item in items}
    config.hook.pytest_deselected(items=[item for item in items if not is_selected[item]])
    items[:] = sorted(filter(is_selected.get, items), key=_start_order)


def markers_of(item: pytest.Item) -> set[str]:
    return {marker.name for marker in item.iter_markers()}


def _group(item: pytest.Item) -> str:
    if markers_of(item) & {"interpreted", "real_time"}:
        return SOURCES
    return next((group for group, paths in GROUP_PATHS.items() if item.nodeid.startswith(paths)), SOURCES)


def _level(item: pytest.Item, is_first_case: bool) -> str:
    markers = markers_of(item)
    if "long" in markers:
        return ALL
    is_slow = "slow" in markers or item.nodeid.startswith(SLOW) or _uses_shared_fixture(item)
    is_sample = "sample" in markers and is_first_case
    if "timing" in markers or (is_slow and not is_sample):
        return ALL if item.nodeid.startswith(ONLY_IN_TEST_ALL) else CI
    return QUICK


def _uses_shared_fixture(item: pytest.Item) -> bool:
    """Returns whether a test uses one of our fixtures that outlive a test, such as a running cluster."""
    fixtures = [overrides[-1] for overrides in item._fixtureinfo.name2fixturedefs.values()]
    return any(fixture.scope != "function" and fixture.baseid.startswith("tests") for fixture in fixtures)


def _is_selected(markers: set[str], suite: Selection | None) -> bool:
    is_long_form = bool(os.environ.get("LONG"))
    if suite is not None:
        return suite.includes(markers, is_long_form)
    if "interpreted" in markers and os.environ.get("TEST_COMPILED"):
        return False
    return is_long_form or "long" not in markers


def _start_order(item: pytest.Item) -> int:
    """The position of the test in `LONGEST`. All other tests come after those."""
    return next((index for index, name in enumerate(LONGEST) if item.nodeid.startswith(name)), len(LONGEST))
