"""Request templates of ``raftkv bench``: placeholder offsets and protobuf field numbers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from raftkv_node.bench import workloads
from raftkv_node.bench.templates import Message, Placeholders, Shape, Template, template
from raftkv_node.pb import rpc_pb2

_SHAPE = Shape(b"/p/", 12, 40)


def _varint(number: int) -> bytes:
    return bytes([number >> (7 * n) & 0x7F | 0x80 for n in range(9)]) + bytes([number >> 63])


def _filled(made: Template, fillings: dict[str, bytes]) -> bytes:
    body = bytearray(made.body)
    for kind, at, argument in made.patches:
        bytes_ = fillings[f"key{argument}" if kind == "key" else kind]
        body[at : at + len(bytes_)] = bytes_
    return bytes(body)


def test_filled_compare_and_swap_template_decodes_to_the_expected_txn() -> None:
    made = template(_SHAPE, workloads.cas_operation(stamped=True).make)
    stamp = b"MARKMARK\0\0\0\0\0\0\0\x07"
    body = _filled(made, {"key0": b"00000abcd", "stamp": stamp, "key_number": _varint(1234567)})
    message = rpc_pb2.TxnRequest.FromString(body)
    assert message.compare[0].key == b"/p/00000abcd"
    assert message.compare[0].mod_revision == 1234567
    put = message.success[0].request_put
    assert (put.key, put.value[:16], len(put.value)) == (b"/p/00000abcd", stamp, 40)
    assert message.failure[0].request_range.key == b"/p/00000abcd"


@settings(max_examples=50, deadline=None)
@given(number=st.integers(0, (1 << 63) - 1), key=st.binary(min_size=12, max_size=12))
def test_next_page_request_starts_after_the_last_key_and_keeps_the_revision(number: int, key: bytes) -> None:
    plan = workloads.kubernetes((1, 1, 1), 500, workloads.Watchers())
    made = template(_SHAPE, plan.operations[1].make)
    body = _filled(made, {"client_bytes": key, "client_number": _varint(number)})
    message = rpc_pb2.RangeRequest.FromString(body)
    assert (message.key, message.range_end, message.limit) == (key + b"\0", b"/p0", 500)
    assert message.revision == number


def test_each_put_of_a_transaction_has_its_own_key() -> None:
    made = template(_SHAPE, workloads.txn(3).operations[0].make)
    fillings = {f"key{n}": b"%09d" % n for n in range(3)} | {"random": b"8 bytes!"}
    message = rpc_pb2.TxnRequest.FromString(_filled(made, fillings))
    assert [one.request_put.key for one in message.success] == [b"/p/%09d" % n for n in range(3)]
    assert {one.request_put.value[:8] for one in message.success} == {b"8 bytes!"}


@pytest.mark.parametrize("key_bytes", [4, 5, 11, 18, 19, 20, 100])
@pytest.mark.parametrize("value_bytes", [0, 1, 7, 8, 9, 300])
def test_keys_and_values_have_the_size_asked_for(key_bytes: int, value_bytes: int) -> None:
    shape = Shape(b"/p/", key_bytes, value_bytes)
    made = template(shape, workloads.put_operation().make)
    message = rpc_pb2.PutRequest.FromString(made.body)
    assert (len(message.key), len(message.value)) == (key_bytes, value_bytes)
    assert message.key.startswith(b"/p/")


def test_request_template_is_rejected_if_its_encoded_length_depends_on_a_placeholder_value() -> None:
    def make(fill: Placeholders) -> Message:
        return rpc_pb2.PutRequest(key=fill.key(), lease=0 if b"\1" in fill.key() else 1)

    with pytest.raises(AssertionError, match="length"):
        template(_SHAPE, make)


@pytest.mark.parametrize(
    ("answer", "path", "names"),
    [
        (rpc_pb2.PutResponse, workloads.HEADER_REVISION, "header.revision"),
        (rpc_pb2.TxnResponse, workloads.HEADER_REVISION, "header.revision"),
        (rpc_pb2.RangeResponse, workloads.HEADER_REVISION, "header.revision"),
        (rpc_pb2.RangeResponse, workloads.RANGE_COUNT, "count"),
        (rpc_pb2.RangeResponse, workloads.RANGE_MORE, "more"),
        (rpc_pb2.RangeResponse, workloads.RANGE_KEY, "kvs.key"),
        (rpc_pb2.TxnResponse, workloads.TXN_SUCCEEDED, "succeeded"),
        (rpc_pb2.TxnResponse, workloads.TXN_RANGE_MOD_REVISION, "responses.response_range.kvs.mod_revision"),
        (rpc_pb2.LeaseGrantResponse, workloads.LEASE_ID, "ID"),
        (rpc_pb2.LeaseKeepAliveResponse, workloads.LEASE_TTL, "TTL"),
        (rpc_pb2.WatchResponse, workloads.WATCH_CREATED, "created"),
        (rpc_pb2.WatchResponse, workloads.WATCH_CANCELED, "canceled"),
        (rpc_pb2.WatchResponse, workloads.WATCH_VALUE, "events.kv.value"),
        (rpc_pb2.WatchResponse, workloads.WATCH_MOD_REVISION, "events.kv.mod_revision"),
        (rpc_pb2.WatchResponse, workloads.HEADER_REVISION, "header.revision"),
    ],
)
def test_response_field_numbers_match_the_proto_files(answer: Any, path: Sequence[int], names: str) -> None:
    descriptor, found = answer.DESCRIPTOR, []
    for number in path:
        field = descriptor.fields_by_number[number]
        found.append(field.name)
        descriptor = field.message_type
    assert ".".join(found) == names


def test_method_paths_match_the_proto_files() -> None:
    package = rpc_pb2.DESCRIPTOR.package
    known = {
        f"/{package}.{service.name}/{method.name}"
        for service in rpc_pb2.DESCRIPTOR.services_by_name.values()
        for method in service.methods
    }
    assert {
        workloads.PUT,
        workloads.RANGE,
        workloads.TXN,
        workloads.WATCH,
        workloads.GRANT,
        workloads.KEEP_ALIVE,
        workloads.REVOKE,
    } <= known
