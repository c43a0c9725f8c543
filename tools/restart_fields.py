"""Finds the spec fields that restart members, by changing each field and asking the operator's own comparison."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from raftkv_operator.api.template import Template, settings
from raftkv_operator.api.types import ClusterSpec

Schema = dict[str, Any]
_TEXTS = (
    *("{}Mi", "{}s", "{}", "a{}", "a-{}", "/a{}", "{}.0.0", "{:016}", "Adopt {:016}", "sha256:{:064}"),
    *("https://a{}:1", "10.0.0.{}/32", "2030-01-0{}T00:00:00Z", "--corrupt-check-time={}h"),
)
"""Formats of sample strings. A field gets the first one that matches its pattern."""


def children(schema: Schema, path: str) -> Iterator[tuple[str, Schema]]:
    """Yields the path and schema of an object's fields, or of the documented fields of a list's entries."""
    for name, field in schema.get("properties", {}).items():
        yield f"{path}.{name}".lstrip("."), field
    for name, field in schema.get("items", {}).get("properties", {}).items():
        if "description" in field:
            yield f"{path}[].{name}", field


def _sample(schema: Schema, changed: str, path: str = "") -> Any:
    """Returns a value in which every field is set. The fields at and below ``changed`` get a second value."""
    second = path == changed or path.startswith((f"{changed}.", f"{changed}[]"))
    if path == "logBuffer.size":
        return f"{64 + second}Mi"  # large enough for the sample of options.maxRequestBytes
    if path == "audit.enabled":
        return not second  # false would hide the other fields of audit
    if "properties" in schema:
        # The parser rejects a backup location that has both a volume and a bucket.
        fields = [(name, field) for name, field in schema["properties"].items() if name != "s3"]
        return {name: _sample(field, changed, f"{path}.{name}".lstrip(".")) for name, field in fields}
    if "items" in schema:
        return [_sample(schema["items"], changed, f"{path}[]")]
    if "enum" in schema:
        return schema["enum"][-second]
    if schema.get("type") == "object":
        return {"a": _sample(schema.get("additionalProperties", {}), changed, path)}
    if schema.get("type") in ("boolean", "integer"):
        return second if schema["type"] == "boolean" else 8 + second
    for form in _TEXTS:
        if re.search(schema.get("pattern", ""), text := form.format(8 + second)):
            return text
    raise ValueError(f"no sample matches the pattern of spec.{path}. Add one to tools/restart_fields.py")


def restarts(spec_schema: Schema, path: str) -> bool:
    """Returns whether a change of the field at ``path`` outdates the members' pods."""
    old, new = (ClusterSpec.parse(_sample(spec_schema, field)) for field in ("-", path))
    if error := old.options.validation_error or new.options.validation_error:
        raise ValueError(f"the sample for spec.{path} is invalid, which can hide a restart: {error}")
    return Template(settings=settings(new)).outdates(Template(settings=settings(old)))
