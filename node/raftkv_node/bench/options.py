"""The options shared by all workloads of ``raftkv bench``, and the parsers for option values."""

from __future__ import annotations

import argparse
from collections.abc import Callable
from pathlib import Path

from raftkv_node.bench.max_nodes import MOST_NODES
from raftkv_node.util.usage import add_json

_MAX_VALUE_BYTES = 16 << 20
_MAX_CLIENTS = 100_000


def whole(least: int, most: int = 1 << 62) -> Callable[[str], int]:
    """Returns a parser for an integer from `least` to `most`, inclusive."""

    def parse(text: str) -> int:
        try:
            value = int(text.replace("_", "").replace(",", ""))
        except ValueError:
            raise argparse.ArgumentTypeError(f"{text!r} is not a whole number") from None
        if not least <= value <= most:
            raise argparse.ArgumentTypeError(f"{value} is not in {least}..{most}")
        return value

    return parse


def node_count(text: str) -> int:
    """Parses the value of ``--nodes``. ``max`` yields 0, which requests a search for the maximum."""
    return 0 if text == "max" else whole(1, MOST_NODES)(text)


def seconds(text: str) -> float:
    """Parses a duration such as 500ms and returns it in seconds."""
    units = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}
    number, factor = text, 1.0
    for unit, length in units.items():
        if text.endswith(unit) and not (unit == "s" and text.endswith("ms")):
            number, factor = text[: -len(unit)], length
            break
    try:
        value = float(number) * factor
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a time such as 500ms, 30s or 2m") from None
    if not 0 < value < 1e9:
        raise argparse.ArgumentTypeError(f"{text!r} must be above 0")
    return value


def ratio(parts: int) -> Callable[[str], tuple[int, ...]]:
    """Returns a parser for a ratio of `parts` colon-separated numbers, such as 1:9."""

    def parse(text: str) -> tuple[int, ...]:
        numbers = text.split(":")
        if len(numbers) != parts or not all(one.isdigit() for one in numbers) or not any(map(int, numbers)):
            raise argparse.ArgumentTypeError(f"{text!r} is not {parts} numbers with colons between them")
        return tuple(map(int, numbers))

    return parse


def common() -> argparse.ArgumentParser:
    """Returns a parent parser with the options shared by all workloads."""
    parser = argparse.ArgumentParser(add_help=False)
    server = parser.add_argument_group("server")
    server.add_argument("--endpoints", default="127.0.0.1:2379", help="comma-separated HOST:PORT or URLs")
    server.add_argument("--target-leader", action="store_true", help="only the leader among the endpoints")
    server.add_argument("--cacert", type=Path, help="authorities that the server's certificate is checked against")
    server.add_argument("--cert", type=Path, help="client certificate")
    server.add_argument("--key", type=Path, help="its private key")
    server.add_argument("--user", metavar="NAME[:PASSWORD]", help="who logs in; without a password it is asked for")
    server.add_argument("--password", help="the password, when --user has the name alone")
    server.add_argument("--dial-timeout", type=seconds, default=10.0, help="to connect (default 10s)")
    server.add_argument("--timeout", type=seconds, default=30.0, help="of each call (default 30s)")
    size = parser.add_argument_group("size")
    size.add_argument("--clients", type=whole(1, _MAX_CLIENTS), help="calls that may be under way at once")
    size.add_argument("--conns", type=whole(1, _MAX_CLIENTS), help="connections (default: one for 20 clients)")
    size.add_argument("--total", type=whole(1), help="calls to make (default 10000, unless --duration is given)")
    size.add_argument("--duration", type=seconds, help="how long to go on")
    size.add_argument("--rate", type=float, help="calls per second to begin, whatever the answers take (open loop)")
    keys = parser.add_argument_group("keys and values")
    keys.add_argument("--key-size", type=whole(1, 4096), default=32, help="bytes (default 32)")
    keys.add_argument("--val-size", type=whole(0, _MAX_VALUE_BYTES), default=256, help="bytes (default 256)")
    keys.add_argument("--key-space-size", type=whole(1), default=100_000, help="different keys (default 100000)")
    keys.add_argument("--key-prefix", default="/bench/", help="what keys begin with (default /bench/)")
    keys.add_argument("--sequential-keys", action="store_true", help="keys in turn, not at random")
    keys.add_argument("--ordered-keys", action="store_true", help="keys sort in the order in which they are numbered")
    keys.add_argument("--seed", type=whole(1), default=0, help="makes the choices of keys repeatable")
    output = parser.add_argument_group("output")
    add_json(output)
    output.add_argument("--precise", action="store_true", help="more digits")
    output.add_argument("--progress", action=argparse.BooleanOptionalAction, help="a line each second on stderr")
    output.add_argument("--interval", type=seconds, default=1.0, help="of progress and of the JSON's time line")
    return parser
