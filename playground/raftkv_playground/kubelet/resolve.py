"""Name resolution for pods and Services, through one hosts file per namespace.

The playground cannot run a DNS server, because port 53 requires privileges, and ``/etc/hosts`` belongs to the host.
Instead, the kubelet writes the cluster DNS records to files in the ``/etc/hosts`` format (``address name name...``). It
sets ``RAFTKV_RESOLVER=hosts-file:<path>`` in every container's environment. Support for this variable is the only
requirement for running in the playground. Files are replaced atomically by a rename, so readers never see a partial
file.

The records follow the Kubernetes DNS specification. A ClusterIP Service resolves to its cluster IP. A headless Service
resolves to the addresses of its ready endpoints. An endpoint with a hostname also has its own name below the Service.
Each name is listed as ``name.namespace.svc.cluster.local``, ``name.namespace.svc`` and ``name.namespace``. The file of
the Service's own namespace also lists plain ``name``.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

from raftkv_playground.client import Informer
from raftkv_playground.kubelet import endpoints
from raftkv_playground.objects import Object

log = logging.getLogger(__name__)

SETTLE_SECONDS = 0.02
"""Delay before the hosts files are rewritten, so that a burst of changes causes only one write."""


def _names(first: str, namespace: str, own: bool) -> list[str]:
    names = [f"{first}.{namespace}.svc.cluster.local", f"{first}.{namespace}.svc", f"{first}.{namespace}"]
    return [*names, first] if own else names


def build_hosts(namespace: str, services: Iterable[Object], pods: Collection[Object]) -> str:
    """Returns the content of the hosts file for pods in ``namespace``. Has no side effects."""
    lines = ["127.0.0.1 localhost"]
    for service in sorted(services, key=lambda s: (s["metadata"]["namespace"], s["metadata"]["name"])):
        where, name = service["metadata"]["namespace"], service["metadata"]["name"]
        own, address = where == namespace, service["spec"].get("clusterIP")
        if address and address != "None":
            lines.append(" ".join([address, *_names(name, where, own)]))
        ready = endpoints.ready_pods(service, pods)
        found = sorted((pod["status"]["podIP"], endpoints.hostname(service, pod) or "") for pod in ready)
        for ip, hostname in found:
            if hostname:
                lines.append(" ".join([ip, *_names(f"{hostname}.{name}", where, own)]))
        if address == "None":
            lines += [" ".join([ip, *_names(name, where, own)]) for ip, _ in found]
    return "\n".join(lines) + "\n"


class Resolver:
    """Keeps the hosts files up to date, using the Service and Pod informers."""

    def __init__(self, directory: Path, services: Informer, pods: Informer) -> None:
        self._directory = directory
        self._services, self._pods = services, pods
        self._asked: set[str] = set()
        self._written: dict[str, str] = {}
        self._changed = asyncio.Event()
        for informer in (services, pods):
            informer.add_handler(lambda _type, _item: self._changed.set())

    def path(self, namespace: str) -> Path:
        """Returns the path of the namespace's hosts file, and creates the file on first use."""
        if namespace not in self._asked:
            self._asked.add(namespace)
            self._write(namespace)
        return self._directory / f"{namespace}.hosts"

    def _write(self, namespace: str) -> None:
        text = build_hosts(namespace, self._services.store.values(), self._pods.store.values())
        if self._written.get(namespace) == text:
            return
        self._directory.mkdir(parents=True, exist_ok=True)
        path = self._directory / f"{namespace}.hosts"
        fresh = path.with_suffix(f".{os.getpid()}.tmp")
        fresh.write_text(text)
        fresh.replace(path)
        self._written[namespace] = text

    async def run(self) -> None:
        while True:
            await self._changed.wait()
            await asyncio.sleep(SETTLE_SECONDS)
            self._changed.clear()
            for namespace in sorted(self._asked):
                try:
                    self._write(namespace)
                except OSError as error:
                    log.warning("failed to write the hosts file of namespace %s: %s", namespace, error)


def addresses_of(hosts: str) -> Mapping[str, list[str]]:
    """Parses the content of a hosts file into a map from name to addresses."""
    found: dict[str, list[str]] = {}
    for line in hosts.splitlines():
        address, *names = line.split()
        for name in names:
            found.setdefault(name, []).append(address)
    return found
