"""The values of the quantities, durations and versions that a custom resource may contain."""

from decimal import Decimal
from itertools import pairwise

import pytest
from raftkv_operator.api.quantities import normalized, quantity, whole_bytes
from raftkv_operator.api.types import milliseconds
from raftkv_operator.api.versions import latest, leads_to, older


@pytest.mark.parametrize(
    ("written", "value"),
    [("10G", 10**10), ("1.5Ti", 3 << 39), ("100m", "0.1"), ("1e9", 10**9), ("2E", 2 * 10**18), (0.1, "0.1"), (7, 7)],
)
def test_a_quantity_has_its_exact_value(written, value):
    assert quantity(written) == Decimal(value)


@pytest.mark.parametrize("written", ["", "Gi", "1GB", "nan", "inf", "1e999999"])
def test_other_text_is_not_a_quantity_and_is_not_normalized(written):
    with pytest.raises(ValueError):
        whole_bytes(written)
    assert normalized({"name": written}) == {"name": written}


@pytest.mark.parametrize(("written", "value"), [("100ms", 100), ("1m30s", 90_000), ("99999h1ms", 359_996_400_001)])
def test_a_duration_is_converted_to_exact_milliseconds(written, value):
    assert milliseconds(written) == value


def test_versions_are_ordered_by_semantic_versioning_even_with_leading_zeros():
    ascending = ["0.07.0", "0.9.0-2", "0.9.0-rc.01", "0.9.0-rc.2", "0.9.0-rc.10", "0.9.0+build", "0.10.0"]
    assert all(older(first, second) and not older(second, first) for first, second in pairwise(ascending))
    assert latest(["dev", *ascending, "0.9.0"]) == "0.10.0"
    assert [version for version in ascending if leads_to(version, "0.9.0")] == ascending[1:5]


def test_text_that_is_not_a_version_is_neither_older_nor_newer():
    assert not older("dev", "0.9.0") and not older("0.9.0", "dev") and latest(["dev", ""]) == ""
