"""etcd's configuration file: YAML whose keys are the flags' names, except in a few sections.

As in etcd, keys are case-insensitive, and a plain number for a duration means nanoseconds. An empty value means unset.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from io import BytesIO
from pathlib import Path
from typing import Any, Final, NamedTuple

from raftkv_node.config import values
from raftkv_node.config.flag import Flag
from raftkv_node.config.table import SETTINGS
from raftkv_node.util.units import parse_duration

BY_KEY: Final = {key: flag for flag in SETTINGS for key in (*flag.names, *flag.keys)}
_SECTIONS: Final = {key.rpartition(".")[0] for flag in SETTINGS for key in flag.keys} - {""}
_FLAG_PREFIXES: Final = {"client-transport-security": "", "peer-transport-security": "peer-"}
"""In these sections a flag's name without the prefix is also accepted."""
_GO_FIELDS: Final = {
    "clienttlsinfo": "client-transport-security",
    "peertlsinfo": "peer-transport-security",
    "hostwhitelist": "host-whitelist",
}
"""etcd's decoder also fills these undocumented fields. They hold security settings, so they must not be ignored."""
_DURATIONS: Final = (parse_duration, values.progress_interval)
_MAX_BYTES: Final = 1 << 20
_EXPONENT: Final = re.compile(r"[-+]?[0-9]+(\.[0-9]*)?[eE][-+]?[0-9]{1,2}")


class _Converted(NamedTuple):
    """An unquoted value that YAML reads as a boolean or a number."""

    value: bool | int | float
    typed: str


class Entry(NamedTuple):
    """One key of the file that has a value."""

    key: str
    flag: Flag | None
    """None if the key is unknown."""
    text: str


def read(path: Path) -> tuple[list[Entry], list[str]]:
    """Returns the file's entries in order of precedence, and the keys that are repeated with different contents.

    Raises:
        ValueError: the file cannot be read or parsed.
    """
    entries = []
    document, repeated = _document(path)
    for key, value in _leaves(document):
        if value in (None, "", [], {}):
            continue
        if key.lower() in _GO_FIELDS:
            raise ValueError(f"{key} is not supported; use {_GO_FIELDS[key.lower()]}")
        flag = _flag_of(key.lower())
        text = _flag_text(flag, key, value) if flag is not None else ""
        if flag is not None and flag.name.endswith("-allowed-cn") and isinstance(value, list):
            _check_common_names(key, value)
        entries.append(Entry(key, flag, text))
    # etcd reads TLS settings only from the sections, so a top-level key must not override them.
    return sorted(entries, key=lambda entry: "." not in entry.key), repeated


def _flag_text(flag: Flag, key: str, value: Any) -> str:
    """Converts the YAML value of a setting to the text of its flag."""
    if flag.is_text:
        _check_spelling(key, value)
    if isinstance(value, _Converted):
        value = value.value
    if isinstance(value, str) and _EXPONENT.fullmatch(value):
        # Go reads 8e+09 as a number, and PyYAML as a string. A name or a token of that form must keep its text.
        try:
            flag.parse(value)
        except ValueError:
            value = float(value)
    return _text(key, value) + ("ns" if flag.parse in _DURATIONS and type(value) in (int, float) else "")


def _check_spelling(key: str, value: Any) -> None:
    """Raises ValueError if YAML has changed a text.

    Using the text as typed would be unsafe, because an existing member may have its data under the converted one.
    """
    for item in value if isinstance(value, list) else [value]:
        if isinstance(item, _Converted) and (converted := _text(key, item)) != item.typed:
            raise ValueError(
                f'{key}: YAML reads {item.typed} as {converted}; quote it as "{item.typed}", or write "{converted}" '
                "if a member has already run with this file"
            )


def _check_common_names(key: str, names: list[Any]) -> None:
    """Raises ValueError for an allowed common name that is empty, or has a comma or surrounding spaces.

    The list is later split at commas and stripped. Such an entry would then admit other names than etcd does, or all
    names.
    """
    for name in (_text(key, item) for item in names):
        if values.names(name) != (name,):
            raise ValueError(
                f"{key}: {name!r} is empty, or has a comma or surrounding spaces; "
                "list each name separately, or use allowed-hostname"
            )


def _flag_of(key: str) -> Flag | None:
    section, _, name = key.partition(".")
    if key not in BY_KEY and section in _FLAG_PREFIXES:
        key = _FLAG_PREFIXES[section] + name
    return BY_KEY.get(key)


def _document(path: Path) -> tuple[Mapping[Any, Any], list[str]]:
    import yaml  # imported lazily, so that a start without a configuration file does not pay for it

    repeated: set[str] = set()

    class Loader(yaml.SafeLoader):  # type: ignore[misc, unused-ignore]  # Builds lack the stubs.
        """Records repeated keys, of which the YAML library silently keeps the last."""

        def compose_mapping_node(self, anchor: Any) -> yaml.MappingNode:
            node = super().compose_mapping_node(anchor)
            seen: dict[str, yaml.Node] = {}
            for key, value in node.value:
                if isinstance(key, yaml.ScalarNode) and key.value != "<<":
                    first = seen.setdefault(key.value.lower(), value)
                    if first is not value and yaml.serialize(first) != yaml.serialize(value):
                        repeated.add(key.value)
                    key.tag = "tag:yaml.org,2002:str"  # A key may be a user's name, such as `no`.
            return node

    def converted(loader: Loader, node: yaml.ScalarNode) -> _Converted:
        return _Converted(yaml.SafeLoader.yaml_constructors[node.tag](loader, node), node.value)

    for kind in ("bool", "int", "float"):
        Loader.add_constructor(f"tag:yaml.org,2002:{kind}", converted)
    Loader.add_constructor("tag:yaml.org,2002:timestamp", lambda _, node: node.value)  # etcd reads a date as text.
    try:
        with path.open("rb") as file:
            text = file.read(_MAX_BYTES + 1)
        if len(text) > _MAX_BYTES:
            raise ValueError("the file is larger than 1 MiB")
        found = yaml.load(BytesIO(text), Loader)  # Errors quote the lines of a string, but not of a stream.
    except OSError as error:
        raise ValueError(error.strerror or str(error)) from None
    except yaml.YAMLError as error:
        raise ValueError(f"the file is not valid YAML: {' '.join(str(error).split())}") from None
    if not isinstance(found, Mapping):
        raise ValueError("the file has no settings of the form name: value")
    return found, sorted(repeated)


def _leaves(section: Mapping[Any, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yields each key, as ``section.key``, with its value."""
    for name, value in section.items():
        key = f"{prefix}{name}"
        if key.lower() not in _SECTIONS or value is None:
            yield key, value
        elif isinstance(value, Mapping):
            yield from _leaves(value, f"{key}.")
        else:
            raise ValueError(f"{key} must be a mapping of settings")


def _text(key: str, value: Any) -> str:
    """Converts a YAML value to the text that the corresponding flag would take."""
    if isinstance(value, _Converted):
        value = value.value
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, list):
        return ",".join(_text(key, item) for item in value)
    if isinstance(value, Mapping):
        return ",".join(f"{name}={_text(key, item)}" for name, item in value.items())
    if isinstance(value, float) and value.is_integer():
        return str(int(value))  # Go's YAML encoder writes large integers with an exponent.
    if isinstance(value, str | int | float):
        return str(value)
    raise ValueError(f"{key} must be a string or a number")
