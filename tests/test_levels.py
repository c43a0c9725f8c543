"""Every test belongs to a level, and `make test` reaches every package (`tests/support/levels.py`)."""

import re
from pathlib import Path

import pytest

from tests.support import level_listing, levels
from tests.support.adr.crash_scenarios import SCENARIOS
from tests.support.sample_run import run
from tools import ROOT

pytestmark = pytest.mark.slow

CI_SUITES = [suite for suite in levels.SUITES.values() if levels.CI in suite.levels]
TEN_CASES = "@pytest.mark.parametrize('case', range(10))\ndef test_it(case): ..."
PRODUCT_TESTS = ("tests/node/", "tests/operator/", "tests/client/", "tests/playground/", "tests/chart/", "tests/docs/")
COVERED_BY_THE_DEMO = {Path("tests/playground/e2e")}
TESTED_THROUGH = {
    "raftkv_playground.page": Path("tests/deployment/e2e/test_playground_page.py"),
}
"""The tests of the packages that no test imports."""


@pytest.fixture(scope="module")
def tests():
    return level_listing.collect()


@pytest.fixture(scope="module")
def quick_files(tests):
    quick = levels.SUITES["quick"]
    return {Path(test.partition("::")[0]) for test, markers in tests.items() if quick.includes(markers)}


def test_every_test_has_one_level_and_a_suite_that_runs_it(tests):
    for test, markers in tests.items():
        assert sum(level in markers for level in levels.LEVELS) == 1, test
        assert sum(suite.includes(markers, is_long_form=True) for suite in CI_SUITES) == 1, test
        is_in_ci = any(suite.includes(markers) for suite in (levels.SUITES["quick"], *CI_SUITES))
        assert is_in_ci == (levels.ALL not in markers), test


def test_ci_omits_only_the_tests_that_are_marked_long_or_listed(tests):
    omitted = [test for test, markers in tests.items() if levels.ALL in markers and "long" not in markers]
    assert [test for test in omitted if not test.startswith(levels.ONLY_IN_TEST_ALL)] == []


def test_ci_runs_every_simulated_power_cut(tests):
    cuts = [test for test in tests if test.startswith("tests/node/adr/test_crash_states.py")]
    assert len(cuts) > len(SCENARIOS)
    assert [test for test in cuts if levels.ALL in tests[test]] == []


def test_the_makefile_runs_every_suite():
    assert set(re.findall(r"--suite (\w+)", (ROOT / "Makefile").read_text())) == levels.SUITES.keys()


def test_a_suite_that_ignores_other_files_collects_all_of_its_tests(tests):
    expected = {test for test, markers in tests.items() if levels.MODEL in markers}
    assert level_listing.collect("--suite=model").keys() == expected


def test_make_test_runs_a_test_in_each_directory_of_product_tests(tests, quick_files):
    directories = {Path(test.partition("::")[0]).parent for test in tests if test.startswith(PRODUCT_TESTS)}
    missing = directories - {file.parent for file in quick_files} - COVERED_BY_THE_DEMO
    assert not missing, "mark a test of each directory with pytest.mark.sample"


def test_make_test_reaches_every_package(quick_files):
    """A package counts if a file of quick tests imports it, or is in the test directory of the same name."""
    sources = "".join((ROOT / file).read_text() for file in quick_files)
    quick_paths = {path for file in quick_files for path in (file, *file.parents)}
    missing = []
    for part in ("node", "operator", "playground", "client"):
        for file in (ROOT / part).glob("raftkv*/**/__init__.py"):
            package = file.parent.relative_to(ROOT / part).parts
            name = ".".join(package)
            own_tests = TESTED_THROUGH.get(name, Path("tests", part, *package[1:]))
            if own_tests not in quick_paths and f"from {name}" not in sources:
                missing.append(name)
    assert not missing, "mark a test of each package with pytest.mark.sample"


def test_every_listed_prefix_matches_a_test(tests):
    lists = (levels.SLOW, levels.ONLY_IN_TEST_ALL, levels.TIMING, levels.LONGEST, *levels.GROUP_PATHS.values())
    assert [prefix for one in lists for prefix in one if not any(test.startswith(prefix) for test in tests)] == []


def test_neither_a_quick_test_nor_a_data_safety_test_is_retried(tests):
    safety = ("adr", "chaos", "compat", "dax", "fuzz", "histories", "moves", "raft", "simulation", "store")
    retried = [test for test, markers in tests.items() if "timing" in markers]
    assert retried
    assert [test for test in retried if levels.QUICK in tests[test] or test.split("/")[2] in safety] == []


def test_a_new_test_is_quick_unless_it_is_slow_or_uses_a_shared_fixture(tmp_path):
    source = (
        f"{TEN_CASES}\n@pytest.mark.slow\ndef test_slow(): ...\n"
        "@pytest.fixture(scope='module')\ndef cluster(): ...\ndef test_shared(cluster): ..."
    )
    assert run(tmp_path, source, options=["--suite=quick"]) == "10 passed, 2 deselected"


def test_make_test_runs_the_first_case_of_a_sample_and_ci_runs_the_others(tmp_path):
    source = f"pytestmark = pytest.mark.slow\n@pytest.mark.sample\n{TEN_CASES}"
    assert run(tmp_path, source, options=["--suite=quick"]) == "1 passed, 9 deselected"
    assert run(tmp_path, source, options=["--suite=sources"]) == "9 passed, 1 deselected"
    assert run(tmp_path, source, options=["--suite=sources"], LONG="1") == "10 passed"


def test_pytest_without_a_suite_omits_only_the_tests_marked_long(tmp_path):
    source = f"@pytest.mark.slow\n{TEN_CASES}\n@pytest.mark.long\ndef test_long(): ..."
    assert run(tmp_path, source) == "10 passed, 1 deselected"
    assert run(tmp_path, source, LONG="1") == "11 passed"
