"""The operator checks the members' version before it passes them a flag.

An older member ignores the variable of an unknown flag, so the setting would silently have no effect.
"""

import json

import pytest
from raftkv_node.config.table import FLAGS
from raftkv_operator.api import options
from raftkv_operator.api.types import ClusterSpec, Names
from raftkv_operator.resources.common import Owner
from raftkv_operator.resources.member import stateful_set

from tools import ROOT, reference, restart_fields

RELEASED_FLAGS = {
    path.stem: {flag.removeprefix("--") for flag in json.loads(path.read_text())["flag"]}
    for path in sorted((ROOT / "tests/releases/compat/surface").glob("*.json"))
}


def passed_flags(spec):
    workload = stateful_set(spec, Owner(Names("default", "demo"), "uid", 1), 1)
    (container,) = workload["spec"]["template"]["spec"]["containers"]
    names = {one["name"] for one in container["env"]} | {one.partition("=")[0] for one in container["args"]}
    return {flag.name for flag in FLAGS if names & {f"--{flag.name}", *flag.variables}}


def sample_specs():
    """Yields each group of fields and each option alone, so that the error for one cannot hide another."""
    schema = reference._schema("spec")
    for group, field in schema["properties"].items():
        for changed in ("-", group):  # Each field has two sample values, such as false and true.
            sample = restart_fields._sample(field, changed, group)
            parts = [{name: value} for name, value in sample.items()] if group == "options" else [sample]
            yield from ({group: part} for part in parts)


@pytest.mark.slow
def test_a_field_is_rejected_for_each_release_that_lacks_its_flag():
    for fields in sample_specs():
        for version, known in RELEASED_FLAGS.items():
            spec = ClusterSpec.parse({"replicas": 3, **fields, "version": version})
            unknown = passed_flags(spec) - known
            assert not unknown or version in spec.options.validation_error, (
                f"members of {version} would ignore {unknown}. Check the version in NodeOptions.parse"
            )


@pytest.mark.parametrize("version", RELEASED_FLAGS)
def test_extra_args_are_allowed_only_for_releases_that_have_the_flag(version):
    assert options.EXTRA.keys() - RELEASED_FLAGS[version] == options.NEW_FLAGS
