from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class GetHealthRequest(_message.Message):
    __slots__ = ("with_details",)
    WITH_DETAILS_FIELD_NUMBER: _ClassVar[int]
    with_details: bool
    def __init__(self, with_details: _Optional[bool] = ...) -> None: ...

class GetHealthResponse(_message.Message):
    __slots__ = ("not_ready", "voters", "details", "round_trips_us", "preferred_leader")
    class RoundTripsUsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    NOT_READY_FIELD_NUMBER: _ClassVar[int]
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    DETAILS_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIPS_US_FIELD_NUMBER: _ClassVar[int]
    PREFERRED_LEADER_FIELD_NUMBER: _ClassVar[int]
    not_ready: str
    voters: _containers.RepeatedScalarFieldContainer[int]
    details: HealthDetails
    round_trips_us: _containers.ScalarMap[int, int]
    preferred_leader: int
    def __init__(self, not_ready: _Optional[str] = ..., voters: _Optional[_Iterable[int]] = ..., details: _Optional[_Union[HealthDetails, _Mapping]] = ..., round_trips_us: _Optional[_Mapping[int, int]] = ..., preferred_leader: _Optional[int] = ...) -> None: ...

class HealthDetails(_message.Message):
    __slots__ = ("alarms", "disk_free_bytes", "disk_low", "disk_full", "certificate_left_s", "ca_left_s", "backup_age_s", "silent_peers")
    ALARMS_FIELD_NUMBER: _ClassVar[int]
    DISK_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_LOW_FIELD_NUMBER: _ClassVar[int]
    DISK_FULL_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_LEFT_S_FIELD_NUMBER: _ClassVar[int]
    CA_LEFT_S_FIELD_NUMBER: _ClassVar[int]
    BACKUP_AGE_S_FIELD_NUMBER: _ClassVar[int]
    SILENT_PEERS_FIELD_NUMBER: _ClassVar[int]
    alarms: _containers.RepeatedScalarFieldContainer[str]
    disk_free_bytes: int
    disk_low: bool
    disk_full: bool
    certificate_left_s: int
    ca_left_s: int
    backup_age_s: int
    silent_peers: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, alarms: _Optional[_Iterable[str]] = ..., disk_free_bytes: _Optional[int] = ..., disk_low: _Optional[bool] = ..., disk_full: _Optional[bool] = ..., certificate_left_s: _Optional[int] = ..., ca_left_s: _Optional[int] = ..., backup_age_s: _Optional[int] = ..., silent_peers: _Optional[_Iterable[int]] = ...) -> None: ...

class ReportBackupRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ReportBackupResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
