"""Logs the failures that the client retries by itself, which the application would otherwise never see."""

from __future__ import annotations

import logging
import time

log = logging.getLogger("raftkv_client")

MAX_CAUSES = 8
"""Maximum number of different causes that one outage logs before the next reminder."""
REMINDER_SECONDS = 300.0


class OutageLog:
    """Logs the first failure of a watch, lease or cache, and its recovery.

    Each further cause is also logged once. The first failure is often only a closed connection, and the reason why the
    client cannot reconnect, such as an expired certificate, comes later.
    """

    def __init__(self, subject: str) -> None:
        self._subject = subject
        self._causes: set[str] = set()
        self._began_at = self._logged_at = 0.0

    def failed(self, cause: str) -> None:
        now = time.monotonic()
        if not self._causes:
            self._began_at = now
        elif now - self._logged_at >= REMINDER_SECONDS:
            self._causes.clear()
        if cause not in self._causes and len(self._causes) < MAX_CAUSES:
            self._causes.add(cause)
            self._logged_at = now
            log.warning("%s failed and will be retried: %s", self._subject, cause)

    def recovered(self) -> None:
        if self._causes:
            self._causes.clear()
            log.info("%s recovered after %.1f s", self._subject, time.monotonic() - self._began_at)
