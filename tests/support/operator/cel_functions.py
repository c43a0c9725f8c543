"""The Kubernetes extensions to CEL that this project's rules use, which are the quantity functions."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from raftkv_operator.api.quantities import quantity


def _quantity(text: str) -> float:
    """Parses a quantity as a float, because the CEL library has no quantity type. Integers are exact up to 8 PiB."""
    return float(quantity(text))


def _is_quantity(text: str) -> bool:
    try:
        quantity(text)
    except ValueError:
        return False
    return True


def _compare(left: float, right: float) -> int:
    return (left > right) - (left < right)


FUNCTIONS: Final[dict[str, Callable[..., Any]]] = {
    "quantity": _quantity,
    "isQuantity": _is_quantity,
    "compareTo": _compare,
}
"""Extension functions by their name in CEL. A method receives its receiver as the first argument."""
