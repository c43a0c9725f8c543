"""Collects the given settings from the command line, the environment and the configuration file.

A flag takes precedence over ``RAFTKV_<NAME>``, which takes precedence over ``ETCD_<NAME>``. An empty variable counts as
unset. As in etcd, a configuration file replaces all flags and variables.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, NamedTuple

from raftkv_node.config import file, values
from raftkv_node.config.errors import ConfigError
from raftkv_node.config.flag import Flag, Treatment
from raftkv_node.config.table import BY_NAME, SETTINGS
from raftkv_node.util.suggestions import did_you_mean

ACTIONS: Final = ("check-config", "help", "version")
"""Flags that select something other than a start. They have no variable and no key in the file."""
_BY_VARIABLE: Final = {variable: flag for flag in SETTINGS for variable in flag.variables}
_OTHER_VARIABLES: Final = frozenset({"RAFTKV_NODE_NAME", "RAFTKV_PLAYGROUND"})
"""Variables that RaftKV uses although they are not settings."""
_SERVICE_LINK: Final = re.compile(
    r"\w+_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT(_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?)"
)
"""Variables that Kubernetes gives every container for each Service of its namespace."""
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_CRLF: Final = "the file that sets it has Windows line ends (CRLF), so convert that file to LF"


class Finding(NamedTuple):
    """The treatment of given flags, variables or keys. It never holds their values, which may be passwords."""

    names: tuple[str, ...]
    treatment: Treatment
    reason: str = ""


class Value(NamedTuple):
    """The text given for a setting."""

    flag: Flag
    text: str
    source: str
    """The flag, variable or file key as the user wrote it."""


@dataclass
class Given:
    """Everything that was given to ``raftkv node``."""

    values: dict[str, Value] = field(default_factory=dict)
    """The value that takes precedence, by the setting's name."""
    overridden: list[Finding] = field(default_factory=list)
    unused: list[Finding] = field(default_factory=list)
    """Unknown variables, unknown or repeated keys, and settings that a configuration file replaces."""

    def add(self, value: Value) -> None:
        """Records a value. The first value for a setting takes precedence."""
        first = self.values.setdefault(value.flag.name, value)
        if first.source != value.source:
            self.overridden.append(Finding((value.source,), Treatment.IGNORED, f"{first.source} takes precedence."))


def collect(arguments: Sequence[str], environment: Mapping[str, str]) -> Given:
    """Reads the settings from all sources. Raises `ConfigError` for an unknown flag or an unreadable file."""
    given = Given(unused=list(_unknown_variables(environment)))
    for value in reversed(_command_line(arguments)[0]):
        given.add(value)
    for variable, flag in _BY_VARIABLE.items():
        if environment.get(variable):
            given.add(Value(flag, environment[variable], variable))
    path = given.values.get("config-file")
    if path is not None and path.text:
        _check_characters([path])
        given = _from_file(path, given)
    _check_characters(given.values.values())
    return given


def requested_actions(arguments: Sequence[str]) -> set[str]:
    """Returns the `ACTIONS` that are on the command line. Raises `ConfigError` for an unknown flag."""
    return _command_line(arguments)[1]


def _command_line(arguments: Sequence[str]) -> tuple[list[Value], set[str]]:
    """Parses the command line into setting values and requested actions.

    The syntax is that of Go's flag package: ``--name value``, ``--name=value``, one dash or two, and bare switches.
    """
    found, actions = [], set()
    rest = list(arguments)
    while rest and rest != ["--"]:
        argument = rest.pop(0)
        if not argument.startswith("-") or not argument.strip("-"):
            raise ConfigError(f"{argument!r} is not a flag; raftkv node takes flags only")
        name, separator, text = argument.lstrip("-").partition("=")
        flag = BY_NAME.get(name)
        if name in ACTIONS:
            if not separator or parsed(values.boolean, text, f"--{name}"):
                actions.add(name)
            continue
        if flag is None:
            near = did_you_mean(f"--{name}", [f"--{option}" for option in (*BY_NAME, *ACTIONS)])
            raise ConfigError(f"--{name} is not a flag of raftkv node{near or '; see raftkv node --help'}")
        if not separator:
            if not flag.switch and not rest:
                raise ConfigError(f"--{name} requires a value")
            text = "true" if flag.switch else rest.pop(0)
        found.append(Value(flag, text, f"--{name}"))
    return found, actions


def parsed(parse: Callable[[str], Any], text: str, source: str) -> Any:
    """Parses a value. If it is invalid, raises a `ConfigError` that names its source."""
    try:
        return parse(text)
    except ValueError as error:
        cause = f"; {_CRLF}" if text.endswith("\r") else ""
        raise ConfigError(f"{source}: {error}{cause}") from None


def _check_characters(given: Iterable[Value]) -> None:
    """Raises `ConfigError` for a control character, with which a member would silently use another name or path."""
    for flag, text, source in given:
        if flag.is_verbatim and _CONTROL.search(text):
            remedy = _CRLF if text.endswith("\r") else "remove it"
            raise ConfigError(
                f"{source}: {text!r} contains a control character; {remedy}. If a member has already run with this "
                "value, also rename the directories that it has created"
            )


def _from_file(path: Value, replaced: Given) -> Given:
    try:
        entries, repeated = file.read(Path(path.text))
    except ValueError as error:
        raise ConfigError(f"{path.source}: {path.text}: {error}") from None
    given = Given(unused=replaced.unused)
    for key in repeated:
        reason = "The key is repeated with different contents, and only one of them applies. Merge them."
        given.unused.append(Finding((f"{path.text}: {key}",), Treatment.MISTAKE, reason))
    for key, flag, text in entries:
        source = f"{path.text}: {key}"
        if flag is not None:
            given.add(Value(flag, text, source))
        else:
            reason = f"It is not a setting of raftkv node{did_you_mean(key, file.BY_KEY) or '.'}"
            given.unused.append(Finding((source,), Treatment.UNKNOWN, reason))
    if others := tuple(value.source for value in replaced.values.values() if value is not path):
        given.unused.append(Finding(others, Treatment.IGNORED, f"{path.text} replaces all flags and variables."))
    return given


def _unknown_variables(environment: Mapping[str, str]) -> Iterator[Finding]:
    links = []
    for name in sorted(environment.keys() - _BY_VARIABLE.keys() - _OTHER_VARIABLES):
        if not name.startswith(("ETCD_", "RAFTKV_")) or not environment[name]:
            continue
        if _SERVICE_LINK.fullmatch(name):
            links.append(name)
        else:
            reason = f"It is not a variable of raftkv node{did_you_mean(name, _BY_VARIABLE) or '.'}"
            yield Finding((name,), Treatment.UNKNOWN, reason)
    if links:
        reason = "Kubernetes sets them for a Service; they are not variables of raftkv node."
        yield Finding(tuple(links), Treatment.UNKNOWN, reason)
