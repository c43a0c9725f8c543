"""The short form of ``make clients``: runs the suite of a JSON gateway client against a member of this version."""

from __future__ import annotations

import pytest

from tests.clients.run import missing, tried
from tests.clients.suites import SUITES

pytestmark = pytest.mark.slow


def test_a_client_of_the_json_gateway_passes_its_own_tests() -> None:
    suite = next(one for one in SUITES if one.name == "etcd3gw")
    if lack := missing([suite.name]):
        pytest.skip(lack)
    results = tried(suite, "raftkv")
    assert len(results.passed) >= 39
    assert {name: how for name, how in results.tests.items() if how not in ("passed", "skipped")} == {}
