"""The manual gives an equivalent of each `FIELD: {}` that differs from an unset field."""

import re

import pytest
import yaml
from raftkv_operator.api.types import ClusterSpec

from tests.support.empty_objects import documented_forms
from tests.support.manual import PAGES, ROOT
from tests.support.operator.schema import _defaulted

FORMS = documented_forms()
CLUSTER, _, SCHEDULE = (
    crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]
    for name in ("crd", "crd-backups")
    for crd in yaml.safe_load_all((ROOT / f"deploy/{name}.yaml").read_text())
)


def _parsed(**fields):
    return ClusterSpec.parse(_defaulted(CLUSTER, {"replicas": 3, **fields}))


def test_the_table_has_every_field_that_must_not_be_deleted_in_place_of_being_emptied():
    optional = [
        name for name, field in CLUSTER["properties"].items() if "properties" in field and "required" not in field
    ]
    significant = {name for name in optional if _parsed(**{name: {}}) != _parsed()}
    assert significant | {"archive", "tls"} == FORMS.keys()


def test_the_table_has_every_empty_object_that_the_manual_advises():
    files = [*PAGES, *(ROOT / "deploy/samples").glob("*.yaml")]
    advised = {name for file in files for name in re.findall(r'(\w+)"?: ?\{\}', file.read_text())}
    assert "tls" in advised
    assert advised & {*CLUSTER["properties"], *SCHEDULE["properties"]} <= {*FORMS, "resources"}
    assert "`resources: {}` has no other form" in (ROOT / "docs/install.md").read_text()


@pytest.mark.parametrize("name", FORMS)
def test_each_form_means_the_same_as_an_empty_object(name):
    if name == "archive":
        schema = SCHEDULE["properties"][name]
        assert _defaulted(schema, dict(FORMS[name])) == _defaulted(schema, {})
    else:
        # The right side has no defaults, like an object that an earlier release stored. A difference restarts members.
        assert ClusterSpec.parse({"replicas": 3, name: FORMS[name]}) == ClusterSpec.parse({"replicas": 3, name: {}})


def test_no_default_enables_tls_or_adds_user_ids_or_resources():
    fields = CLUSTER["properties"]
    assert "default" not in fields["tls"]
    assert all(
        _defaulted(fields[name], {}) == {} and "default" not in fields[name]
        for name in ("securityContext", "resources")
    )
