"""Reads fields from the start of a protobuf message. The protobuf library rejects a message that is cut off."""

from __future__ import annotations

from raftkv_node.store.encoding import read_varint

_VARINT, _LENGTH_DELIMITED = 0, 2


class Head:
    """The varint and length-delimited fields at the start of a message. A repeated field yields its first value."""

    def __init__(self, data: bytes) -> None:
        """Reads fields up to the end of `data` or up to the first malformed field. Never raises an exception."""
        self.numbers: dict[int, int] = {}
        self.strings: dict[int, bytes] = {}
        """The length-delimited fields. The last one may be cut off."""
        offset = 0
        try:
            while offset < len(data):
                tag, offset = read_varint(data, offset)
                if tag & 7 not in (_VARINT, _LENGTH_DELIMITED):
                    return
                value, offset = read_varint(data, offset)
                if tag & 7 == _VARINT:
                    self.numbers.setdefault(tag >> 3, value)
                else:
                    self.strings.setdefault(tag >> 3, data[offset : offset + value])
                    offset += value
        except IndexError:
            return
