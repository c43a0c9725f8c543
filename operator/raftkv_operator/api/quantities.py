"""Parsing of Kubernetes quantities such as ``10G``, ``1.5Ti``, ``65536Ki``, ``100m``, ``1e9`` or a plain number.

All sizes in the custom resource are parsed here and compared by value. Writing the same size in another notation
therefore does not restart a member.
"""

from __future__ import annotations

import re
from decimal import ROUND_CEILING, Decimal
from typing import Any, Final

_FORM: Final = re.compile(r"([+-]?(?:\d+\.?\d*|\.\d+))(?:([eE][+-]?\d{1,3})|([KMGTPE]i|[numkMGTPE]))?")
_BINARY: Final = {"Ki": 10, "Mi": 20, "Gi": 30, "Ti": 40, "Pi": 50, "Ei": 60}
_DECIMAL: Final = {"n": -9, "u": -6, "m": -3, "k": 3, "M": 6, "G": 9, "T": 12, "P": 15, "E": 18}
_MEBIBYTE: Final = 1 << 20


def quantity(value: str | float) -> Decimal:
    """Returns the exact value of a quantity. Raises ``ValueError`` if ``value`` is not a quantity."""
    found = _FORM.fullmatch(str(value))
    if found is None:
        raise ValueError(f"not a quantity: {value!r}")
    number, exponent, suffix = found.groups()
    if suffix in _BINARY:
        return Decimal(number) * (1 << _BINARY[suffix])
    return Decimal(number + (exponent or "")).scaleb(_DECIMAL.get(suffix, 0))


def whole_bytes(value: str | float) -> int:
    """Returns a quantity in bytes. Fractions are rounded up, as in Kubernetes."""
    return int(quantity(value).to_integral_value(ROUND_CEILING))


def mebibytes(value: str | float) -> str:
    """Formats a quantity for a member flag, rounded down to whole mebibytes, for example ``64Mi``."""
    return f"{whole_bytes(value) // _MEBIBYTE}Mi"


def normalized(value: Any) -> Any:
    """Normalizes each quantity in a container's ``resources``, so that ``0.1`` and ``100m`` compare equal."""
    if isinstance(value, dict):
        return {key: normalized(item) for key, item in value.items()}
    try:
        return str(quantity(value).normalize())
    except ValueError:
        return value
