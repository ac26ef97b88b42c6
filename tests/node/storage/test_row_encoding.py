"""The row stored with each log entry: old formats stay valid, and all digests detect damage."""

import hashlib
import struct

import pytest

from tallystick_node.storage import row_encoding
from tallystick_node.storage.row_encoding import DigestKind, EntryMeta, LogEntry

PAYLOAD = bytes(range(251)) * 200


def test_rows_of_the_first_release_are_read() -> None:
    digest = hashlib.sha256(PAYLOAD).digest()
    meta = EntryMeta.decode(struct.pack("<QI32s", 7, len(PAYLOAD), digest))
    assert meta.term == 7
    assert meta.matches(PAYLOAD)
    assert not meta.matches(PAYLOAD[:-1] + b"\x00")


@pytest.mark.parametrize("lanes", [False, True])
@pytest.mark.parametrize("size", [0, 1, 2_048, 32_768, 32_769, len(PAYLOAD)])
def test_entry_digest_detects_any_payload_change(
    monkeypatch: pytest.MonkeyPatch, size: int, lanes: bool
) -> None:
    monkeypatch.setattr(row_encoding, "_HAS_LANES", lanes)
    payload = PAYLOAD[:size]
    meta = EntryMeta.from_entry(LogEntry(1, 3, payload))
    assert meta.kind is (DigestKind.TREE if lanes and size >= 32_768 else DigestKind.SHA_256)
    monkeypatch.setattr(
        row_encoding, "_HAS_LANES", not lanes
    )  # the directory moved to another machine
    read = EntryMeta.decode(meta.encode())
    assert read == meta
    assert read.matches(payload)
    assert not read.matches(payload + b"\x00")
    for at in {0, size // 2, size - 1} if size else set():
        assert not read.matches(payload[:at] + bytes([payload[at] ^ 1]) + payload[at + 1 :])


def test_unknown_digest_kind_is_rejected() -> None:
    row = EntryMeta.from_entry(LogEntry(1, 1, b"")).encode()
    for wrong in (row[:-1], row + b"\x02", row + b"\x01\x00"):
        with pytest.raises(ValueError, match=r"size|DigestKind"):
            EntryMeta.decode(wrong)
