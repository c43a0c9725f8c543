"""Applies manifests with server-side apply, like ``kubectl apply --server-side``."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import yaml

from raftkv_playground.client import ApiClient, ApiError, Resource

FIELD_MANAGER = "raftkv-playground"
RETRY_SECONDS = 0.1
_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
"""libyaml parses the CRDs ten times faster."""


def documents(paths: Iterable[Path]) -> list[dict[str, Any]]:
    """Returns the objects in the given files and in the ``*.yaml`` files of the given directories.

    List objects are expanded into their items. Raises OSError or yaml.YAMLError.
    """
    found: list[dict[str, Any]] = []
    for path in paths:
        files = sorted(path.glob("*.yaml")) if path.is_dir() else [path]
        for file in files:
            with file.open("rb") as stream:  # Errors would quote the lines of a string, which may hold a Secret.
                for document in filter(None, yaml.load_all(stream, _LOADER)):
                    found += _objects(file, document)
    return found


def _objects(file: Path, document: Any) -> list[dict[str, Any]]:
    match document:
        case {"kind": str(kind), "items": list(items)} if kind.endswith("List"):
            return [found for item in items for found in _objects(file, item)]
        case {"apiVersion": str(), "kind": str(), "metadata": {"name": str()}}:
            return [dict(document)]
    raise yaml.YAMLError(f"{file} is not a manifest: each object requires apiVersion, kind and metadata.name")


async def find_resource(client: ApiClient, item: Mapping[str, Any]) -> Resource:
    """Looks up the object's resource through discovery. Raises ApiError (NotFound) if its kind is not served."""
    group, _, version = item["apiVersion"].rpartition("/")
    listed = await client.request("GET", f"/apis/{group}/{version}" if group else f"/api/{version}")
    for entry in listed["resources"]:
        if entry["kind"] == item["kind"] and "/" not in entry["name"]:
            return Resource(group, version, entry["name"], entry["kind"], entry["namespaced"])
    raise ApiError(404, "NotFound", f"no resource for {item['apiVersion']} {item['kind']}")


async def apply(client: ApiClient, item: dict[str, Any], timeout_seconds: float = 10.0) -> dict[str, Any]:
    """Applies one object. Raises ApiError on failure.

    Some errors are retried for up to ``timeout_seconds``, because a newly created CRD or namespace takes a moment to
    become usable.
    """
    deadline = asyncio.get_running_loop().time() + timeout_seconds
    while True:
        try:
            resource = await find_resource(client, item)
            metadata = item["metadata"]
            namespace = metadata.get("namespace", "default") if resource.namespaced else None
            return await client.patch(
                resource, metadata["name"], namespace, item, "apply", field_manager=FIELD_MANAGER, force=True
            )
        except ApiError as error:
            lacks_service_account = error.code == 403 and "error looking up service account" in error.message
            if not (error.not_found or lacks_service_account) or asyncio.get_running_loop().time() > deadline:
                raise
        await asyncio.sleep(RETRY_SECONDS)
