"""Generates the files that are derived from the CRDs in ``deploy/``. Run it with ``make generate``.

These are the chart's CRD templates and the operator's modules ``api/crd_defaults.py`` and ``api/crd_status.py``.
``tests/chart/test_generated.py`` fails if one of them is out of date. It also writes `COPIES`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).parents[1]
DEPLOY = ROOT / "deploy"
CHART = ROOT / "charts" / "raftkv-operator"
DEFAULTS_MODULE = ROOT / "operator" / "raftkv_operator" / "api" / "crd_defaults.py"
STATUS_MODULE = DEFAULTS_MODULE.with_name("crd_status.py")
CRDS = (DEPLOY / "crd.yaml", DEPLOY / "crd-backups.yaml")
COPIES = {
    DEPLOY / "deletion-protection.yaml": CHART / "files/deletion-protection.yaml",
    DEPLOY / "grafana/raftkv-cluster.json": CHART / "files/dashboards/raftkv-cluster.json",
    DEPLOY / "grafana/raftkv-fleet.json": CHART / "files/dashboards/raftkv-fleet.json",
    DEPLOY / "prometheus/alerts.yaml": CHART / "files/alerts.yaml",
    ROOT / "client/LICENSE": ROOT / "LICENSE",
    ROOT / "operator/LICENSE": ROOT / "LICENSE",
}
"""Each copy with its source. Git for Windows would check out a symbolic link as a text file."""

_CONSTANT_PREFIXES = {"RaftKVCluster": "", "RaftKVBackup": "BACKUP_", "RaftKVBackupSchedule": "SCHEDULE_"}
_DEFAULTS_HEADER = '''"""The defaults of the custom resources' ``spec`` fields.

The operator applies them itself, because an object that was stored under an older CRD may lack a field.

Generated from ``deploy/crd*.yaml`` by ``make generate``. Do not edit.
"""

from typing import Final
'''
_TYPE_PREFIXES = {"RaftKVCluster": "Cluster", "RaftKVBackup": "Backup", "RaftKVBackupSchedule": "Schedule"}
_SCALARS = {"string": "str", "integer": "int", "boolean": "bool", "object": "dict[str, Any]"}
_STATUS_HEADER = '''"""The types of the custom resources' ``status``, so that mypy checks every key.

At run time a status is the dictionary that the API server returned, so unknown fields survive. Every key is optional,
because a status may come from another release or be a merge patch.

Generated from ``deploy/crd*.yaml`` by ``make generate``. Do not edit.
"""

from typing import Any, Literal, TypedDict
'''


def chart_template(crd_file: Path) -> str:
    """Returns a file of CRDs as a Helm template that is optional, and whose CRDs survive an uninstall."""
    text = re.sub(r"\A(?:#.*\n)+", "", crd_file.read_text())
    if "{{" in text:
        raise ValueError(f"{crd_file} contains '{{{{', which Helm would read as a template action")
    text = re.sub(r"(?m)^metadata:\n  name: .*\n  annotations:\n", r"\g<0>    helm.sh/resource-policy: keep\n", text)
    notice = f"Generated from deploy/{crd_file.name} by `make generate`. Do not edit."
    return "{{- /* " + notice + " */}}\n{{- if .Values.crds.install }}\n" + text + "{{- end }}\n"


def _defaults(schema: Mapping[str, Any], path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yields the path and default of each scalar field. A field may get its default from that of its parent."""
    for name, field in schema.get("properties", {}).items():
        inherited = schema.get("default", {}).get(name)
        default = field.get("default", inherited)
        if isinstance(default, str | int | bool):
            if inherited not in (None, default):
                raise ValueError(f"spec.{'.'.join((*path, name))} has two defaults: {default!r} and {inherited!r}")
            yield (*path, name), default
        yield from _defaults(field.get("items", field), (*path, name))


def defaults_module() -> str:
    """Returns the source of ``api/crd_defaults.py``, which has one constant for each default."""
    lines = [_DEFAULTS_HEADER]
    for crd in (document for file in CRDS for document in yaml.safe_load_all(file.read_text())):
        kind = crd["spec"]["names"]["kind"]
        lines.append(f"# {kind}")
        for path, default in _defaults(crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]):
            name = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", "_".join(path)).upper()
            literal = json.dumps(default) if isinstance(default, str) else repr(default)
            lines.append(f"{_CONSTANT_PREFIXES[kind]}{name}: Final = {literal}")
        lines.append("")
    return "\n".join(lines)


def _python_type(schema: Mapping[str, Any], name: str, path: str, classes: dict[str, str]) -> str:
    """Returns the annotation for the field at ``path``, and adds the source of the classes that it needs."""
    if "enum" in schema:
        return f"Literal{json.dumps(schema['enum'])}"
    if "items" in schema:
        return f"list[{_python_type(schema['items'], name.removesuffix('s'), f'{path}[]', classes)}]"
    if "properties" not in schema:
        return _SCALARS[schema["type"]]
    source = f'class {name}Status(TypedDict, total=False):\n    """The fields of ``{path}``."""\n\n'
    for key, field in schema["properties"].items():
        prefix = "" if name == "Cluster" or key == "conditions" else name
        annotation = _python_type(field, prefix + key[0].upper() + key[1:], f"{path}.{key}", classes)
        removable = field.get("nullable") or (path == "status" and "properties" in field)
        source += f"    {key}: {annotation}{' | None' if removable else ''}\n"
    if classes.setdefault(name, source) != source:
        raise ValueError(f"{path} differs from another field whose type is named {name}Status")
    return f"{name}Status"


def status_module() -> str:
    """Returns the source of ``api/crd_status.py``, which has one TypedDict for each object in a status."""
    classes: dict[str, str] = {}
    for crd in (document for file in CRDS for document in yaml.safe_load_all(file.read_text())):
        schema = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["status"]
        _python_type(schema, _TYPE_PREFIXES[crd["spec"]["names"]["kind"]], "status", classes)
    for name in ("Backup", "Schedule"):
        fields = classes[name].partition("\n\n")[2].replace(" | None", "").replace("\n", " | None\n")
        docstring = '"""A merge patch of ``status``. None removes a field."""'
        classes[f"{name}Patch"] = f"class {name}StatusPatch(TypedDict, total=False):\n    {docstring}\n\n{fields}"
    return "\n\n".join([_STATUS_HEADER, *classes.values()])


def generated() -> dict[Path, str]:
    """Returns the expected content of each generated file."""
    return {
        **{CHART / "templates" / file.name: chart_template(file) for file in CRDS},
        **{copy: source.read_text() for copy, source in COPIES.items()},
        DEFAULTS_MODULE: defaults_module(),
        STATUS_MODULE: status_module(),
    }


def main() -> None:
    """Writes the generated files that are out of date."""
    for path, content in generated().items():
        if not path.exists() or path.read_text() != content:
            path.write_text(content)
            print(f"wrote {path.relative_to(ROOT)}")


if __name__ == "__main__":
    main()
