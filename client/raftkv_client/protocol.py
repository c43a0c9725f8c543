"""etcd's protobuf messages, loaded into a private descriptor pool.

Other etcd clients register the same names in protobuf's default pool, which allows each name only once.
"""

from __future__ import annotations

from functools import cache
from importlib.resources import files
from typing import Any

from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass


def _load() -> DescriptorPool:
    pool = DescriptorPool()
    for file in FileDescriptorSet.FromString(files(__package__).joinpath("etcd.binpb").read_bytes()).file:
        pool.AddSerializedFile(file.SerializeToString())
    return pool


_POOL = _load()


@cache
def message(name: str) -> Any:
    """Returns the class of the etcd API message with the given name."""
    return GetMessageClass(_POOL.FindMessageTypeByName(f"etcdserverpb.{name}"))


@cache
def response_type(method: str) -> Any:
    """Returns the response class of a method such as KV/Range."""
    service, _, name = method.partition("/")
    found = _POOL.FindServiceByName(f"etcdserverpb.{service}").methods_by_name[name]
    return GetMessageClass(found.output_type)
