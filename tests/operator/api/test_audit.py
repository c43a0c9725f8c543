"""`spec.audit`, user limits and the slow-request threshold, from the custom resource to the member's configuration."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from raftkv_operator.api.template import settings
from raftkv_operator.api.types import ClusterSpec
from raftkv_operator.kubectl import bug_report
from raftkv_operator.resources import member as member_objects

from tests.support.operator.member_config import member_config, member_variables


def spec_with(**fields: Any) -> ClusterSpec:
    return ClusterSpec.parse({"replicas": 3, **fields})


def test_per_user_rate_limits_and_weights_from_spec_auth_and_extra_args_are_merged() -> None:
    users = [
        {"name": "b", "weight": 2, "writeBytesPerSecond": "1Mi"},
        {"name": "a", "weight": 4, "requestsPerSecond": 9},
    ]
    spec = spec_with(auth={"users": users}, options={"extraArgs": ["--user-weights=manual=3"]})
    config = member_config(spec)
    assert (dict(config.user_weights), dict(config.user_rate_limits)) == ({"manual": 3, "a": 4, "b": 2}, {"a": 9})
    assert spec.options.flags["user-write-limits"] == "b=1048576"
    assert settings(spec_with(auth={"users": users})) == settings(spec_with(auth={"users": users[::-1]}))
    assert "options" not in settings(spec_with(auth={"users": [{"name": "a"}]}))


def test_per_user_limits_are_rejected_if_also_set_in_extra_args() -> None:
    auth = {"users": [{"name": "a", "weight": 2}]}
    assert "Remove one" in spec_with(auth=auth, options={"extraArgs": ["--user-weights=a=3"]}).options.validation_error


def test_the_default_spec_disables_the_audit_log_and_adds_no_member_options() -> None:
    assert member_config(spec_with()).audit_log_path == ""
    assert "options" not in settings(spec_with())


def test_a_disabled_audit_field_equals_an_unset_one() -> None:
    assert spec_with(audit={"enabled": False, "writePrefixes": ["/a/"]}) == spec_with()


def test_an_empty_audit_field_enables_the_log_and_requires_a_restart() -> None:
    spec = spec_with(audit={})
    config = member_config(spec)
    assert (config.audit_log_path, config.audit_write_prefixes, config.audit_read_prefixes) == ("stdout", (), ())
    assert member_objects.template(spec).outdates(member_objects.template(spec_with()))


def test_audited_key_prefixes_with_special_characters_reach_the_member_config_unchanged() -> None:
    prefixes = ["/a,b", "$(POD_IP)", "\\x41", " /\u00e4\n"]
    spec = spec_with(audit={"writePrefixes": prefixes, "readPrefixes": ["/secrets/"]})
    assert not any("$" in value for name, value in member_variables(spec).items() if "AUDIT" in name)
    config = member_config(spec)
    assert config.audit_write_prefixes == tuple(prefix.encode() for prefix in prefixes)
    assert config.audit_read_prefixes == (b"/secrets/",)


def test_invalid_audit_settings_are_rejected() -> None:
    assert "longer than 256 bytes" in spec_with(audit={"readPrefixes": ["\u00e4" * 129]}).options.validation_error
    assert "Set audit instead" in spec_with(options={"extraArgs": ["--audit-log-path=/a"]}).options.validation_error


def test_a_bug_report_contains_no_audit_records() -> None:
    async def lines() -> AsyncIterator[bytes]:
        yield b'2026-01-01T00:00:00Z {"time":"2026-01-01T00:00:00.000Z","event":"audit","member":"demo-1"}\n'
        yield b"2026-01-01T00:00:01Z INFO  leader\n"

    assert asyncio.run(bug_report._newest(lines())) == b"2026-01-01T00:00:01Z INFO  leader\n"
