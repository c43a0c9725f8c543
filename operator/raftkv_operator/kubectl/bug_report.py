"""Writes the bundle for a bug report: a compressed tar archive that only its owner can read."""

from __future__ import annotations

import io
import json
import os
import tarfile
from collections import deque
from collections.abc import AsyncIterator
from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Final

import yaml

from raftkv_operator.api.options import RELEASE
from raftkv_operator.api.types import Object
from raftkv_operator.kubectl import status_text
from raftkv_operator.kubectl.api_client import ApiClient
from raftkv_operator.kubectl.redaction import clean
from raftkv_operator.kubectl.staleness import OPERATORS
from raftkv_operator.kubectl.table import Screen
from raftkv_operator.observe.containers import MEMBER_CONTAINER, container_status
from raftkv_operator.observe.interfaces import CLAIMS, PODS, STATEFUL_SETS, KubeError

AUDIT_RECORD: Final = b',"event":"audit",'
"""Identifies a line of the audit log, which is meant for the cluster's owner and not for a report's readers."""
LOG_LINES: Final = 20_000
LOG_BYTES: Final = 8 << 20
"""Size limits for each log. The most recent lines matter most."""


class FileError(Exception):
    """The bundle cannot be written."""


class Bundle:
    """A bundle archive that is open for writing."""

    def __init__(self, path: Path, moment: datetime) -> None:
        self._directory = path.name.removesuffix(".gz").removesuffix(".tar")
        self._moment = moment
        # O_EXCL prevents following a symlink or overwriting an existing file.
        self._file = os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb")
        self._tar = tarfile.open(fileobj=self._file, mode="w:gz")  # noqa: SIM115 (closed by close())

    def add(self, name: str, content: str | bytes) -> None:
        """Adds a file to the archive."""
        raw = content.encode() if isinstance(content, str) else content
        entry = tarfile.TarInfo(f"{self._directory}/{name}")
        entry.size, entry.mtime = len(raw), int(self._moment.timestamp())
        self._tar.addfile(entry, io.BytesIO(raw))

    def close(self) -> None:
        """Finishes the archive and closes its file."""
        with self._file:
            self._tar.close()


async def write(
    client: ApiClient, cluster: Object, document: Object, selector: str, path: Path | None, moment: datetime
) -> tuple[Path, list[str]]:
    """Writes a bundle with all readable data. Returns its path and a list of the omitted items, with the reasons."""
    name = cluster["metadata"]["name"]
    path = path or Path(f"raftkv-report-{name}-{moment:%Y%m%d-%H%M%S}.tar.gz")
    missing: list[str] = list(document["unknown"])
    try:
        bundle = Bundle(path, moment)
        try:
            with closing(bundle):  # closing flushes the archive, which can also fail
                bundle.add("status.txt", status_text.show(document, Screen(), moment) + "\n")
                bundle.add("status.json", json.dumps(document, indent=2))
                bundle.add("cluster.yaml", yaml.safe_dump(clean(cluster)))
                await _objects(bundle, client, cluster, selector, missing)
                bundle.add("versions.json", json.dumps(await _versions(client, document, missing), indent=2))
                missing = list(dict.fromkeys(missing))
                bundle.add("missing.txt", "".join(f"{item}\n" for item in missing))
        except BaseException:
            path.unlink()  # a partial bundle could be mistaken for a complete one
            raise
    except OSError as error:
        raise FileError(f"{path}: {error.strerror or error}") from error
    return path, missing


async def _objects(bundle: Bundle, client: ApiClient, cluster: Object, selector: str, missing: list[str]) -> None:
    """Adds the cluster's objects, their Events and the pods' logs to the bundle."""
    namespace = cluster["metadata"]["namespace"]
    about = [cluster]
    for resource in (STATEFUL_SETS, PODS, CLAIMS):
        try:
            found = await client.select(resource, namespace, selector)
        except KubeError as error:
            missing.append(f"{resource.plural}: {error}")
            continue
        about += found
        bundle.add(f"{resource.plural}.yaml", yaml.safe_dump_all([clean(item) for item in found]))
        if resource is PODS:
            for pod in found:
                await _logs(bundle, client, pod, missing)
    events: list[Object] = []
    try:
        for item in about:
            events += await client.events(namespace, item["metadata"]["uid"])
    except KubeError as error:
        missing.append(f"Events: {error}")
    bundle.add("events.yaml", yaml.safe_dump_all([clean(item) for item in events]))


async def _logs(bundle: Bundle, client: ApiClient, pod: Object, missing: list[str]) -> None:
    """Adds a member's current log to the bundle, and also the previous log if its container has restarted."""
    name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
    restarts = container_status(pod, MEMBER_CONTAINER).get("restartCount")
    for previous in (False, True) if restarts else (False,):
        query = {"tailLines": str(LOG_LINES), "timestamps": "true"}
        lines = client.log(namespace, name, {**query, "previous": "true"} if previous else query)
        try:
            bundle.add(f"logs/{name}{'.previous' if previous else ''}.log", await _newest(lines))
        except KubeError as error:
            missing.append(f"the {'previous ' if previous else ''}log of {name}: {error}")


async def _newest(lines: AsyncIterator[bytes]) -> bytes:
    """Returns the last whole lines that fit in ``LOG_BYTES``, without audit records.

    The API's ``limitBytes`` cannot be used, because it keeps the oldest lines.
    """
    kept: deque[bytes] = deque()
    size = 0
    async for line in lines:
        if AUDIT_RECORD in line:
            continue
        kept.append(line)
        size += len(line)
        while size > LOG_BYTES:
            size -= len(kept.popleft())
    return b"".join(kept)


async def _versions(client: ApiClient, document: Object, missing: list[str]) -> Object:
    found: Object = {"command": RELEASE, "members": document.get("version", "")}
    try:
        found["kubernetes"] = await client.server_version()
        pods = await client.select(PODS, "", OPERATORS)
        found["operator"] = sorted({item["image"] for pod in pods for item in pod["spec"]["containers"]})
    except KubeError as error:
        missing.append(f"the versions of Kubernetes and the operator: {error}")
    return found
