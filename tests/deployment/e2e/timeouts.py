"""Timeouts that several scenarios share."""

from __future__ import annotations

NODE_GRACE_SECONDS = 21
"""A kubelet reports every ten seconds."""
