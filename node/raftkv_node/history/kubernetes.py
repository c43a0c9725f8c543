"""Recognizes the objects that a Kubernetes API server stores, and the reverts that would make it delete data.

Controllers delete the dependents and the volume of an object whose UID disappears. They also complete the deletion of
an object that has a `deletionTimestamp`.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any, Final, NamedTuple

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

_PROTOBUF, _ENCRYPTED, _CBOR = b"k8s\0", b"k8s:enc:", b"\xd9\xd9\xf7"
_RAW, _METADATA, _UID, _DELETION_TIMESTAMP = 2, 1, 5, 9
"""Field numbers in `runtime.Unknown`, in every object, and in `ObjectMeta`."""


class Metadata(NamedTuple):
    """The identity and the deletion state of an object."""

    uid: str | None
    is_terminating: bool = False


UNREADABLE: Final = Metadata(None)
"""The metadata of an object that is encrypted, or encoded in CBOR."""


def metadata(key: bytes, value: bytes | None) -> Metadata | None:
    """Returns the metadata of a Kubernetes object, or None for any other value."""
    if not value:
        return None
    if value.startswith(_ENCRYPTED) or (value.startswith(_CBOR) and b"apiVersion" in value):
        return UNREADABLE
    with suppress(DecodeError, ValueError, LookupError, TypeError, AttributeError, RecursionError):
        if value.startswith(_PROTOBUF):
            fields = _fields(_fields(_fields(value.removeprefix(_PROTOBUF))[_RAW])[_METADATA])
            return Metadata(fields[_UID].decode(), _DELETION_TIMESTAMP in fields)
        if value.startswith(b"{") and b'"apiVersion"' in value:
            found = json.loads(value)["metadata"]
            if key.endswith(f"/{found['name']}".encode()):
                return Metadata(str(found["uid"]), bool(found.get("deletionTimestamp")))
    return None


def _fields(message: bytes) -> dict[int, Any]:
    fields: Any = UnknownFieldSet(Empty.FromString(message))  # Its type stub omits the iteration.
    return {field.field_number: field.data for field in fields}


def is_terminating(key: bytes, value: bytes | None) -> bool:
    """Returns whether the value is known to be an object with a `deletionTimestamp`."""
    found = metadata(key, value)
    return found is not None and found.is_terminating


def is_recreated(key: bytes, first: bytes | None, second: bytes | None, key_was_recreated: bool) -> bool:
    """Returns whether two values are different objects. `key_was_recreated` decides if a UID is unreadable."""
    left, right = metadata(key, first), metadata(key, second)
    if left is None or right is None:
        return False
    return key_was_recreated if UNREADABLE in (left, right) else left.uid != right.uid
