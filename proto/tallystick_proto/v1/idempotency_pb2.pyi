from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class FindRecordsRequest(_message.Message):
    __slots__ = ("principal", "group", "idempotency_keys")
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEYS_FIELD_NUMBER: _ClassVar[int]
    principal: bytes
    group: int
    idempotency_keys: bytes
    def __init__(self, principal: _Optional[bytes] = ..., group: _Optional[int] = ..., idempotency_keys: _Optional[bytes] = ...) -> None: ...

class KeyedRecord(_message.Message):
    __slots__ = ("sequence", "timestamp_ns", "record", "envelope_id", "index")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_NS_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    ENVELOPE_ID_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    timestamp_ns: int
    record: bytes
    envelope_id: bytes
    index: int
    def __init__(self, sequence: _Optional[int] = ..., timestamp_ns: _Optional[int] = ..., record: _Optional[bytes] = ..., envelope_id: _Optional[bytes] = ..., index: _Optional[int] = ...) -> None: ...

class FindRecordsResponse(_message.Message):
    __slots__ = ("records", "complete_since_ns")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_SINCE_NS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[KeyedRecord]
    complete_since_ns: int
    def __init__(self, records: _Optional[_Iterable[_Union[KeyedRecord, _Mapping]]] = ..., complete_since_ns: _Optional[int] = ...) -> None: ...
