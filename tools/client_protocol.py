"""Writes the protocol into the Python client: the files that etcd's API needs, as a serialized FileDescriptorSet."""

from __future__ import annotations

from pathlib import Path

from google.protobuf.descriptor_pb2 import FileDescriptorSet
from raftkv_node.pb import auth_pb2, kv_pb2, rpc_pb2

TARGET = Path(__file__).parents[1] / "client" / "raftkv_client" / "etcd.binpb"


def protocol() -> bytes:
    """Returns the file's content, in which each `.proto` follows those that it imports."""
    files = FileDescriptorSet()
    for module in (kv_pb2, auth_pb2, rpc_pb2):
        module.DESCRIPTOR.CopyToProto(files.file.add())
    return files.SerializeToString(deterministic=True)


if __name__ == "__main__":
    TARGET.write_bytes(protocol())
