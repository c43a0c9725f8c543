"""The options shared by all workloads of ``raftkv bench``, and the parsers for option values."""

from __future__ import annotations

import argparse
from collections.abc import Callable

from raftkv_node.remote import flags
from raftkv_node.util.units import parse_duration
from raftkv_node.util.usage import add_json

MAX_NODES = 5_000_000
LONG_LEASE_SECONDS = 600


_MAX_VALUE_BYTES = 16 << 20
_MAX_CLIENTS = 100_000


def bounded_integer(minimum: int, maximum: int = 1 << 62) -> Callable[[str], int]:
    """Returns a parser for an integer from `minimum` to `maximum`, inclusive."""

    def parse(text: str) -> int:
        try:
            value = int(text.replace("_", "").replace(",", ""))
        except ValueError:
            raise argparse.ArgumentTypeError(f"{text!r} is not a whole number") from None
        if not minimum <= value <= maximum:
            raise argparse.ArgumentTypeError(f"{value} is not in {minimum}..{maximum}")
        return value

    return parse


def node_count(text: str) -> int:
    """Parses the value of ``--nodes``. ``max`` yields 0, which requests a search for the maximum."""
    return 0 if text == "max" else bounded_integer(1, MAX_NODES)(text)


def seconds(text: str) -> float:
    """Parses a duration such as 500ms and returns it in seconds."""
    try:
        value = parse_duration(text, plain_seconds=True)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if not 0 < value < 1e9:
        raise argparse.ArgumentTypeError(f"{text!r} must be above 0")
    return value


def ratio(parts: int) -> Callable[[str], tuple[int, ...]]:
    """Returns a parser for a ratio of `parts` colon-separated numbers, such as 1:9."""

    def parse(text: str) -> tuple[int, ...]:
        numbers = text.split(":")
        if len(numbers) != parts or not all(number.isdigit() for number in numbers) or not any(map(int, numbers)):
            raise argparse.ArgumentTypeError(f"{text!r} is not {parts} numbers separated by colons")
        return tuple(map(int, numbers))

    return parse


def common() -> argparse.ArgumentParser:
    """Returns a parent parser with the options shared by all workloads."""
    parser = argparse.ArgumentParser(add_help=False)
    server = parser.add_argument_group("server")
    flags.add_endpoints(server)
    server.add_argument("--target-leader", action="store_true", help="send requests only to the leader")
    flags.add_credentials(server)
    parser.set_defaults(user=None)
    server.add_argument("--dial-timeout", type=seconds, default=10.0, help="timeout for connecting (default 10s)")
    server.add_argument("--timeout", type=seconds, default=30.0, help="timeout of each call (default 30s)")
    size = parser.add_argument_group("size")
    size.add_argument("--clients", type=bounded_integer(1, _MAX_CLIENTS), help="maximum number of concurrent calls")
    size.add_argument(
        "--conns", type=bounded_integer(1, _MAX_CLIENTS), help="connections (default: one per 20 clients)"
    )
    size.add_argument(
        "--total", type=bounded_integer(1), help="calls to make (default 10000, unless --duration is given)"
    )
    size.add_argument("--duration", type=seconds, help="how long to run")
    size.add_argument("--rate", type=float, help="calls to start per second, regardless of latency (open loop)")
    keys = parser.add_argument_group("keys and values")
    keys.add_argument("--key-size", type=bounded_integer(1, 4096), default=32, help="key size in bytes (default 32)")
    keys.add_argument(
        "--val-size", type=bounded_integer(0, _MAX_VALUE_BYTES), default=256, help="value size in bytes (default 256)"
    )
    keys.add_argument(
        "--key-space-size", type=bounded_integer(1), default=100_000, help="number of distinct keys (default 100000)"
    )
    keys.add_argument("--key-prefix", default="/bench/", help="prefix of all keys (default /bench/)")
    keys.add_argument("--sequential-keys", action="store_true", help="choose keys in sequence, not at random")
    keys.add_argument(
        "--ordered-keys", action="store_true", help="make keys sort by their numbers instead of scattering them"
    )
    keys.add_argument("--seed", type=bounded_integer(1), default=0, help="random seed, for a repeatable choice of keys")
    output = parser.add_argument_group("output")
    add_json(output)
    output.add_argument("--precise", action="store_true", help="print more decimal places")
    output.add_argument(
        "--progress",
        action=argparse.BooleanOptionalAction,
        help="print progress on stderr (default: if it is a terminal)",
    )
    output.add_argument(
        "--interval", type=seconds, default=1.0, help="interval of progress lines and of the JSON timeline (default 1s)"
    )
    return parser
