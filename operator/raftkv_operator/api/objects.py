"""The type of a Kubernetes object as the API returns it.

It has its own module to avoid an import cycle between ``api.types`` and the modules for the parts of the spec.
"""

from __future__ import annotations

from typing import Any

Object = dict[str, Any]
