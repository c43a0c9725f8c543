from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RecordsRequest(_message.Message):
    __slots__ = ("ids", "table", "start_key")
    IDS_FIELD_NUMBER: _ClassVar[int]
    TABLE_FIELD_NUMBER: _ClassVar[int]
    START_KEY_FIELD_NUMBER: _ClassVar[int]
    ids: _containers.RepeatedScalarFieldContainer[bytes]
    table: bytes
    start_key: bytes
    def __init__(self, ids: _Optional[_Iterable[bytes]] = ..., table: _Optional[bytes] = ..., start_key: _Optional[bytes] = ...) -> None: ...

class RecordsResponse(_message.Message):
    __slots__ = ("records", "damaged", "offline", "disputed", "has_checksums", "snapshot_index", "item_keys", "item_values", "dependable", "receives_snapshot")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_FIELD_NUMBER: _ClassVar[int]
    OFFLINE_FIELD_NUMBER: _ClassVar[int]
    DISPUTED_FIELD_NUMBER: _ClassVar[int]
    HAS_CHECKSUMS_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_INDEX_FIELD_NUMBER: _ClassVar[int]
    ITEM_KEYS_FIELD_NUMBER: _ClassVar[int]
    ITEM_VALUES_FIELD_NUMBER: _ClassVar[int]
    DEPENDABLE_FIELD_NUMBER: _ClassVar[int]
    RECEIVES_SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedScalarFieldContainer[bytes]
    damaged: bool
    offline: bool
    disputed: bool
    has_checksums: bool
    snapshot_index: int
    item_keys: _containers.RepeatedScalarFieldContainer[bytes]
    item_values: _containers.RepeatedScalarFieldContainer[bytes]
    dependable: bool
    receives_snapshot: bool
    def __init__(self, records: _Optional[_Iterable[bytes]] = ..., damaged: _Optional[bool] = ..., offline: _Optional[bool] = ..., disputed: _Optional[bool] = ..., has_checksums: _Optional[bool] = ..., snapshot_index: _Optional[int] = ..., item_keys: _Optional[_Iterable[bytes]] = ..., item_values: _Optional[_Iterable[bytes]] = ..., dependable: _Optional[bool] = ..., receives_snapshot: _Optional[bool] = ...) -> None: ...

class DigestRequest(_message.Message):
    __slots__ = ("applied_index",)
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    applied_index: int
    def __init__(self, applied_index: _Optional[int] = ...) -> None: ...

class DigestResponse(_message.Message):
    __slots__ = ("items", "history", "compacted", "has_checksums", "damaged")
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    COMPACTED_FIELD_NUMBER: _ClassVar[int]
    HAS_CHECKSUMS_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_FIELD_NUMBER: _ClassVar[int]
    items: int
    history: int
    compacted: int
    has_checksums: bool
    damaged: bool
    def __init__(self, items: _Optional[int] = ..., history: _Optional[int] = ..., compacted: _Optional[int] = ..., has_checksums: _Optional[bool] = ..., damaged: _Optional[bool] = ...) -> None: ...

class DisputeRecord(_message.Message):
    __slots__ = ("entries",)
    class Entry(_message.Message):
        __slots__ = ("version", "group", "rejected")
        VERSION_FIELD_NUMBER: _ClassVar[int]
        GROUP_FIELD_NUMBER: _ClassVar[int]
        REJECTED_FIELD_NUMBER: _ClassVar[int]
        version: int
        group: int
        rejected: bool
        def __init__(self, version: _Optional[int] = ..., group: _Optional[int] = ..., rejected: _Optional[bool] = ...) -> None: ...
    class EntriesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: DisputeRecord.Entry
        def __init__(self, key: _Optional[int] = ..., value: _Optional[_Union[DisputeRecord.Entry, _Mapping]] = ...) -> None: ...
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.MessageMap[int, DisputeRecord.Entry]
    def __init__(self, entries: _Optional[_Mapping[int, DisputeRecord.Entry]] = ...) -> None: ...
