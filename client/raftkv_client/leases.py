"""Lease keep-alive logic."""

from __future__ import annotations

import time

from raftkv_client import requests
from raftkv_client.errors import Error
from raftkv_client.members import Members
from raftkv_client.steps import Flow, Pause

RENEWALS_PER_TTL = 3
TRUSTED_TTL_FRACTION = 0.9
"""Fraction of the TTL for which a lease is considered valid. The margin warns the owner before the lease expires."""


class LeaseKeeper:
    """Renews a lease until it is closed or lost.

    The local expiry time is measured from when the last acknowledged renewal was *sent*. The client therefore never
    considers the lease valid for longer than the cluster does.
    """

    def __init__(self, members: Members, ttl: int) -> None:
        if ttl < 1:
            raise ValueError("the lease TTL must be at least 1 second")
        self._members = members
        self._until = 0.0
        self.id = 0
        self.ttl = ttl
        self.closed = False

    def grant(self) -> Flow[None]:
        begin = time.monotonic()
        self.id, self.ttl = yield from self._members.send(requests.grant(self.ttl))
        self._until = begin + self.ttl * TRUSTED_TTL_FRACTION

    def keep(self) -> Flow[bool]:
        """Renews the lease periodically. Returns True when the lease is lost, or False when it is closed."""
        while not self.closed:
            left = self._until - time.monotonic()
            if left <= 0:
                return True
            yield Pause(min(left, self.ttl / RENEWALS_PER_TTL))
            begin = time.monotonic()
            if self.closed or begin >= self._until:
                continue
            try:
                ttl = yield from self._members.send(requests.keep_alive(self.id), self._until - begin)
            except Error:
                if self._members.closed:
                    return not self.closed
                continue
            if ttl <= 0:
                return not self.closed
            self._until = begin + ttl * TRUSTED_TTL_FRACTION
        return False

    def revoke(self) -> Flow[None]:
        """Revokes the lease, which deletes its keys. Errors are ignored, because the lease then expires anyway."""
        self.closed = True
        try:
            yield from self._members.send(requests.revoke(self.id), min(self.ttl, self._members.timeout))
        except Error:
            return
