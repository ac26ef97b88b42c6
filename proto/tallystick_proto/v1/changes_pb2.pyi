from tallystick_proto.v1 import ledger_pb2 as _ledger_pb2
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class GetPositionRequest(_message.Message):
    __slots__ = ("at_ns", "client_at_ns")
    AT_NS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_AT_NS_FIELD_NUMBER: _ClassVar[int]
    at_ns: int
    client_at_ns: int
    def __init__(self, at_ns: _Optional[int] = ..., client_at_ns: _Optional[int] = ...) -> None: ...

class GetPositionResponse(_message.Message):
    __slots__ = ("next_sequence", "restorations", "received_ns", "responded_ns")
    NEXT_SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    RESTORATIONS_FIELD_NUMBER: _ClassVar[int]
    RECEIVED_NS_FIELD_NUMBER: _ClassVar[int]
    RESPONDED_NS_FIELD_NUMBER: _ClassVar[int]
    next_sequence: int
    restorations: bytes
    received_ns: int
    responded_ns: int
    def __init__(self, next_sequence: _Optional[int] = ..., restorations: _Optional[bytes] = ..., received_ns: _Optional[int] = ..., responded_ns: _Optional[int] = ...) -> None: ...

class ListChangesRequest(_message.Message):
    __slots__ = ("accounts", "filter", "from_sequence", "page_size", "with_conts")
    ACCOUNTS_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    FROM_SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    WITH_CONTS_FIELD_NUMBER: _ClassVar[int]
    accounts: bytes
    filter: _ledger_pb2.HistoryFilter
    from_sequence: int
    page_size: int
    with_conts: bool
    def __init__(self, accounts: _Optional[bytes] = ..., filter: _Optional[_Union[_ledger_pb2.HistoryFilter, _Mapping]] = ..., from_sequence: _Optional[int] = ..., page_size: _Optional[int] = ..., with_conts: _Optional[bool] = ...) -> None: ...

class ListChangesResponse(_message.Message):
    __slots__ = ("records", "effects", "conts", "accounts", "next_sequence", "has_more", "restorations", "unreadable")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    EFFECTS_FIELD_NUMBER: _ClassVar[int]
    CONTS_FIELD_NUMBER: _ClassVar[int]
    ACCOUNTS_FIELD_NUMBER: _ClassVar[int]
    NEXT_SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    HAS_MORE_FIELD_NUMBER: _ClassVar[int]
    RESTORATIONS_FIELD_NUMBER: _ClassVar[int]
    UNREADABLE_FIELD_NUMBER: _ClassVar[int]
    records: bytes
    effects: bytes
    conts: bytes
    accounts: bytes
    next_sequence: int
    has_more: bool
    restorations: bytes
    unreadable: bytes
    def __init__(self, records: _Optional[bytes] = ..., effects: _Optional[bytes] = ..., conts: _Optional[bytes] = ..., accounts: _Optional[bytes] = ..., next_sequence: _Optional[int] = ..., has_more: _Optional[bool] = ..., restorations: _Optional[bytes] = ..., unreadable: _Optional[bytes] = ...) -> None: ...
