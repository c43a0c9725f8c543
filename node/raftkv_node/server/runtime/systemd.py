"""Readiness notifications for a systemd unit with ``Type=notify``; see sd_notify(3)."""

from __future__ import annotations

import os
import socket

from raftkv_node.server.runtime.log import Logger

_SEND_TIMEOUT_SECONDS = 1.0


def expects_notifications() -> bool:
    """Whether a service manager waits for notifications."""
    return bool(os.environ.get("NOTIFY_SOCKET"))


def notify(state: str, logger: Logger) -> None:
    """Send a state such as ``READY=1``, if a service manager waits for it. A failure is only logged."""
    if not expects_notifications():
        return
    name = os.environ["NOTIFY_SOCKET"]
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.settimeout(_SEND_TIMEOUT_SECONDS)
            # A leading @ denotes Linux's abstract namespace.
            sender.sendto(state.encode(), "\0" + name[1:] if name.startswith("@") else name)
    except OSError as error:
        logger.warn("cannot notify systemd", state=state, socket=name, reason=error.strerror or str(error))
