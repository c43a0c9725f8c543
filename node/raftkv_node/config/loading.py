"""Builds a `NodeConfig` from the given settings, and reports how each of them is treated."""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from raftkv_node.config import values
from raftkv_node.config.checks import check
from raftkv_node.config.errors import ConfigError
from raftkv_node.config.flag import Treatment
from raftkv_node.config.node_config import NodeConfig
from raftkv_node.config.sources import Finding, Given, Value, collect, parsed
from raftkv_node.config.table import FLAGS

_WRONG_SEPARATORS: Final[dict[object, tuple[str, str]]] = {
    values.numbers_by_user: (
        r"=\d+[\s;:][^,]*=",
        "Several pairs are read as one user name. Separate the pairs with commas.",
    ),
    values.prefixes: (
        r",\s|\s/",
        r"A space is read as part of a prefix. Separate prefixes only with commas, and write a space as \x20.",
    ),
}
"""A pattern and its explanation, by parser, for lists whose items may contain any character and so always parse."""


class Settings:
    """The settings given to ``raftkv node``. Each value is valid, but their combination is not yet checked."""

    def __init__(self, arguments: Sequence[str], environment: Mapping[str, str] | None = None) -> None:
        """Parses the settings. `environment` defaults to the process's environment.

        Raises `ConfigError` for an unknown flag or an invalid value.
        """
        self._given = collect(arguments, os.environ if environment is None else environment)
        self.unchecked = _build(self._given)
        self._findings = {name: self._evaluate(value) for name, value in self._given.values.items()}

    def _evaluate(self, value: Value) -> Finding:
        flag = value.flag
        pattern, reason = _WRONG_SEPARATORS.get(flag.parse, ("", ""))
        if pattern and re.search(pattern, value.text):
            return Finding((value.source,), Treatment.MISTAKE, reason)
        default_verdict = flag.treatment, "" if flag.treatment is Treatment.IMPLEMENTED else flag.help
        verdict = flag.exception(parsed(flag.parse, value.text, value.source), self.unchecked)
        return Finding((value.source,), *(verdict or default_verdict))

    def checked(self) -> NodeConfig:
        """Returns the configuration. Raises `ConfigError` for a refused setting or an invalid combination."""
        config = self.unchecked
        for name, (names, treatment, reason) in self._findings.items():
            if treatment is Treatment.REFUSED:
                message = f"{names[0]} is refused. {reason}"
                if not self._given.values[name].flag.bootstrap_only:
                    raise ConfigError(message)
                config = replace(config, bootstrap_refusal=message)
        data_dir, etcd_default = self._given.values.get("data-dir"), f"{config.name}.etcd"
        if not (data_dir and data_dir.text) and _may_hold_etcd_data(Path(etcd_default)):
            message = (
                f"--data-dir is unset, and {Path(etcd_default).absolute()} is etcd's default data directory, which "
                "RaftKV cannot read (nothing was changed): set --data-dir to an empty directory and migrate the data "
                "with `raftkv follow`, or `raftkv snapshot save` and `restore`"
            )
            config = replace(config, bootstrap_refusal=message)
        check(config, self._given.values)
        return config

    def ignore(self, name: str, reason: str) -> None:
        """Records that a given setting has no effect, for a reason that depends on the data directory."""
        self._findings[name] = Finding(self._findings[name].names, Treatment.IGNORED, reason)

    def findings(self, *, bootstrapping: bool) -> list[Finding]:
        """Returns the treatment of each given setting. `bootstrapping` means that the data directory is still empty."""
        return sorted([*self._effective(bootstrapping), *self._given.overridden])

    def warnings(self, *, bootstrapping: bool) -> list[Finding]:
        """Returns the findings to log at startup: settings that are unknown, mistaken, or partly or fully ignored."""
        quiet = (Treatment.IMPLEMENTED, Treatment.REFUSED)
        return sorted(finding for finding in self._effective(bootstrapping) if finding.treatment not in quiet)

    def _effective(self, bootstrapping: bool) -> list[Finding]:
        found = list(self._given.unused)
        for name, finding in self._findings.items():
            exempt = self._given.values[name].flag.bootstrap_only and not bootstrapping
            if exempt and finding.treatment is Treatment.REFUSED:
                reason = "It is not supported, and an existing member does not need it. A new member would refuse it."
                found.append(Finding(finding.names, Treatment.IGNORED, reason))
            else:
                found.append(finding)
        return found

    def texts(self) -> dict[str, str]:
        """Returns the given values of implemented settings. Other values are omitted because they may be passwords."""
        return {flag.name: self._given.values[flag.name].text for flag in FLAGS if flag.name in self._given.values}


def _may_hold_etcd_data(directory: Path) -> bool:
    """Returns whether `directory` holds etcd's data, or exists but belongs to another user."""
    return os.access(directory / "member" / "snap", os.F_OK) or (
        os.access(f"{directory}/", os.F_OK) and not os.access(directory, os.X_OK)
    )


def _build(given: Given) -> NodeConfig:
    fields: dict[str, Any] = {}
    for flag in FLAGS:
        if (value := given.values.get(flag.name)) is not None:
            fields[flag.field] = parsed(flag.parse, value.text, value.source)
        else:
            fields[flag.field] = None if flag.default is None else flag.parse(flag.default)
    name, data_dir = fields["name"], given.values.get("data-dir")
    # An empty --data-dir selects the default, as in etcd. Releases up to 0.2.0 used the working directory instead.
    if data_dir is None or (not data_dir.text and not Path("identity").is_file()):
        fields["data_dir"] = Path(f"{name}.raftkv")
    fields["host_name"] = fields["host_name"] or socket.gethostname()
    if not fields["initial_cluster"]:
        fields["initial_cluster"] = ((name, tuple(url.url for url in fields["initial_advertise_peer_urls"])),)
    if fields["debug"]:
        fields["log_level"] = "debug"
    return NodeConfig(**fields)


def parse_arguments(arguments: Sequence[str], environment: Mapping[str, str] | None = None) -> NodeConfig:
    """Returns the checked configuration for ``raftkv node ARGUMENTS``. Raises `ConfigError` if it is invalid."""
    return Settings(arguments, environment).checked()
