"""Parses `--listen`, the address at which `raftkv archive` and `raftkv follow` serve their metrics."""

from __future__ import annotations

import argparse


def listen_address(text: str) -> tuple[str, int]:
    """Parses HOST:PORT into a host and a port. An empty host means all IPv4 addresses of this machine."""
    host, _, port = text.rpartition(":")
    if ":" not in text or not port.isdecimal() or int(port) > 65535:
        raise argparse.ArgumentTypeError(f"{text!r} is not HOST:PORT")
    return host.strip("[]") or "0.0.0.0", int(port)
