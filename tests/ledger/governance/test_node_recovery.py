"""The operator-signed node recovery: its encoding, its file and its signers."""

from dataclasses import replace

import pytest

from tallystick_ledger.errors import SavedTextError
from tallystick_ledger.governance.node_recovery import Recovery, SignedRecovery, fingerprint
from tallystick_ledger.ids import LedgerId, TimestampNs
from tallystick_ledger.signing.keys import SigningKey

FIRST, SECOND = (SigningKey(bytes([seed]) * 32) for seed in (1, 2))
RECOVERY = Recovery(
    ledger_id=LedgerId(b"L" * 32),
    until_ns=TimestampNs(7),
    number=3,
    raft_id=2,
    incarnations={raft_id: fingerprint(bytes([raft_id]) * 16) for raft_id in (1, 2, 3)},
)
SIGNED = SignedRecovery(RECOVERY).signed_by(FIRST).signed_by(SECOND)


def office_of(key: bytes) -> bytes | None:
    return {FIRST.public_key: b"first", SECOND.public_key: b"second"}.get(key)


def test_recovery_round_trips_as_bytes_and_text() -> None:
    assert SignedRecovery.decode(SIGNED.encode()) == SIGNED
    assert SignedRecovery.parse(SIGNED.text) == SIGNED
    assert SignedRecovery.parse("\n " + SIGNED.text.replace("\n", " \r\n")) == SIGNED


def test_recovery_encoding_matches_documented_format() -> None:
    """format.md section 6."""
    assert RECOVERY.encode() == (
        b"L" * 32
        + (7).to_bytes(8, "little")
        + (3).to_bytes(4, "little")
        + (2).to_bytes(2, "little")
        + (3).to_bytes(2, "little")
        + b"".join(
            raft_id.to_bytes(2, "little") + RECOVERY.incarnations[raft_id] for raft_id in (1, 2, 3)
        )
    )


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "not a node recovery file"),
        ("# nothing\n", "not a node recovery file"),
        ("recovery 00\n", "invalid node recovery"),
        ("recovery 0\n", "line 1"),
        (SIGNED.text + "more\n", "line 6"),
        ("\n".join(reversed(SIGNED.text.splitlines())), "line 1"),
        (SIGNED.text.replace("signature ", "signature 00"), "line 4"),
    ],
)
def test_malformed_recovery_file_is_rejected(text: str, why: str) -> None:
    with pytest.raises(SavedTextError, match=why):
        SignedRecovery.parse(text)


@pytest.mark.parametrize("size", range(0, len(SIGNED.encode()), 7))
def test_truncated_recovery_is_rejected(size: int) -> None:
    with pytest.raises(SavedTextError):
        SignedRecovery.decode(SIGNED.encode()[:size])


def test_unsorted_node_list_is_rejected() -> None:
    """Sorting gives each recovery a single encoding."""
    data = RECOVERY.encode()
    with pytest.raises(SavedTextError):
        Recovery.decode(data[:-36] + data[-18:] + data[-36:-18])


def test_only_distinct_valid_operator_signatures_count() -> None:
    assert SIGNED.agreeing(office_of) == 2
    assert SIGNED.agreeing(lambda key: b"one" if office_of(key) else None) == 1
    assert SIGNED.agreeing(lambda _: None) == 0
    for other in (
        replace(RECOVERY, ledger_id=LedgerId(b"M" * 32)),
        replace(RECOVERY, until_ns=TimestampNs(8)),
        replace(RECOVERY, number=4),
        replace(RECOVERY, raft_id=3),
        replace(RECOVERY, incarnations={2: RECOVERY.incarnations[2]}),
    ):
        assert replace(SIGNED, recovery=other).agreeing(office_of) == 0
