"""Rewrites mount paths in a container's arguments and environment to the corresponding host directories.

Without a mount namespace, a container's ``/data`` would be the host's ``/data``. A mount path is replaced if it is at
the start of a value or follows one of ``= , : ;``, whitespace or a quote. It must also be followed by the end of the
value, ``/`` or a separator. Examples are ``--data-dir=/data/x``, ``a=/data,b=/log`` and ``hosts-file:/etc/x``.
``http://host/data`` and ``/database`` are unchanged. The longest matching mount path is used. Paths that are hard-coded
in a binary cannot be rewritten, which is a limitation of this kubelet.

Pods also share the host's loopback address. If a URL list has the same port on the pod's address and then on 127.0.0.1,
the second URL is removed, because only one pod could bind it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

_BEFORE = r"(?:(?<=^)|(?<=[=,:;\s'\"]))"
_AFTER = r"(?=$|[/,:;\s'\"])"
_UNSPECIFIED = re.compile(r"(?:(?<![\d.])0\.0\.0\.0|\[::\])(?=$|[/,:;\s'\"])")
_ALSO_ON_LOOPBACK = re.compile(r"(?P<url>https?://(?P<host>[\d.]+):(?P<port>\d+)),https?://127\.0\.0\.1:(?P=port)\b")


class Rewriter:
    """Rewrites the mount paths and wildcard addresses in a string.

    ``mounts`` maps absolute mount paths to absolute host paths. ``pod_ip`` replaces ``0.0.0.0`` and ``[::]``.
    """

    def __init__(self, mounts: Mapping[str, str], pod_ip: str = "") -> None:
        self._pod_ip = pod_ip
        self._mounts = {path.rstrip("/"): host for path, host in mounts.items() if path.rstrip("/")}
        longest_first = sorted(self._mounts, key=len, reverse=True)
        paths = "|".join(map(re.escape, longest_first))
        self._pattern = re.compile(f"{_BEFORE}(?:{paths}){_AFTER}") if paths else None

    def __call__(self, value: str) -> str:
        if self._pod_ip:
            value = _UNSPECIFIED.sub(self._pod_ip, value)
            value = _ALSO_ON_LOOPBACK.sub(
                lambda url_match: url_match["url"] if url_match["host"] == self._pod_ip else url_match[0], value
            )
        if self._pattern is None:
            return value
        return self._pattern.sub(lambda match: self._mounts[match[0]], value)

    def host_path(self, path: str) -> str | None:
        """Returns the host path for a path inside the container, or None if no mount contains it."""
        best = max(
            (mount for mount in self._mounts if path == mount or path.startswith(mount + "/")), key=len, default=None
        )
        return None if best is None else self._mounts[best] + path[len(best) :]
