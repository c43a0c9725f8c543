"""Validates and defaults resources by the schemas and CEL rules of the CRDs."""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from pathlib import Path
from typing import Any

import cel
import jsonschema_rs
import yaml
from raftkv_operator.api.types import Names
from raftkv_operator.resources.common import Owner

from tests.support.operator.cel_functions import FUNCTIONS

ROOT = Path(__file__).parents[3]
CRD: dict[str, Any] = yaml.safe_load((ROOT / "deploy/crd.yaml").read_text())
SCHEMA: dict[str, Any] = CRD["spec"]["versions"][0]["schema"]["openAPIV3Schema"]
OWNER = Owner(Names("default", "demo"), "uid-1", 0xABCDEF)


def _nodes(schema: dict[str, Any], path: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    yield path, schema
    for name, child in schema.get("properties", {}).items():
        yield from _nodes(child, f"{path}.{name}")
    for keyword in ("items", "additionalProperties"):
        if isinstance(schema.get(keyword), dict):
            yield from _nodes(schema[keyword], f"{path}[]")


def _json_schema(schema: dict[str, Any]) -> dict[str, Any]:
    found = {k: v for k, v in schema.items() if not k.startswith("x-") and k not in ("default", "format", "nullable")}
    for keyword in ("items", "additionalProperties"):
        if isinstance(found.get(keyword), dict):
            found[keyword] = _json_schema(found[keyword])
    if "properties" in found:
        found["properties"] = {k: _json_schema(v) for k, v in found["properties"].items()}
        found.setdefault("additionalProperties", False)
    return found


def _defaulted(schema: dict[str, Any], value: Any) -> Any:
    if isinstance(value, dict):
        for name, child in schema.get("properties", {}).items():
            if name not in value and "default" in child:
                value[name] = deepcopy(child["default"])
            if name in value:
                value[name] = _defaulted(child, value[name])
    return value


def _broken_rules(schema: dict[str, Any], value: Any, old: Any) -> Iterator[str]:
    for rule in schema.get("x-kubernetes-validations", ()):
        names = {"self": value} if "oldSelf" not in rule["rule"] else {"self": value, "oldSelf": old}
        if "oldSelf" in names and old is None:
            continue
        if not cel.evaluate(rule["rule"], {**FUNCTIONS, **names}):
            yield rule["message"]
    if isinstance(value, dict):
        for name, child in schema.get("properties", {}).items():
            if name in value:
                yield from _broken_rules(child, value[name], old.get(name) if isinstance(old, dict) else None)
    elif isinstance(value, list):
        for item in value:
            yield from _broken_rules(schema.get("items", {}), item, None)


def _validate(
    spec: dict[str, Any], old: dict[str, Any] | None = None, name: str = "demo", status: dict[str, Any] | None = None
) -> list[str]:
    """Returns the errors that an API server would report: schema errors if there are any, otherwise CEL errors."""

    def whole(part: dict[str, Any]) -> dict[str, Any]:
        return {"metadata": {"name": name}, "spec": _defaulted(SCHEMA["properties"]["spec"], deepcopy(part))}

    new, before = whole(spec), whole(old) if old is not None else None
    if before is not None and status is not None:
        before["status"] = status
    checked = _json_schema(SCHEMA)
    checked["properties"]["metadata"] = {"type": "object"}
    errors = [str(e.message) for e in jsonschema_rs.validator_for(checked).iter_errors(new)]
    return errors or list(_broken_rules(SCHEMA, new, before))
