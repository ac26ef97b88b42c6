"""Checks the hand-written sizes, offsets and example in format.md against the code."""

import re
from pathlib import Path
from typing import Final

import pytest
from tests.vectors import worked_example

from tallystick_ledger import genesis, ids, limits, netting, results, state_rows
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import block, continuation_records, envelope
from tallystick_ledger.governance import node_recovery
from tallystick_ledger.proofs import leaf, receipts
from tallystick_ledger.records import exchange, quote, upgrade
from tallystick_ledger.records.kinds import Overrun
from tallystick_ledger.signing import keys, read_token, vouchers
from tallystick_ledger.spec import proposals

PAGE: Final = (Path(__file__).resolve().parents[2] / "docs/internals/format.md").read_text("utf-8")


def section(number: int) -> str:
    """The text of one section."""
    match = re.search(rf"^## {number}\. .*?(?=^## |\Z)", PAGE, re.MULTILINE | re.DOTALL)
    assert match
    return match[0]


def table_rows(text: str) -> list[list[str]]:
    """Returns the cells of every table row in the text."""
    rows = [line.strip("|").split("|") for line in text.split("\n") if line.startswith("|")]
    return [[cell.strip() for cell in row] for row in rows if not row[0].startswith("---")]


def layout(number: int) -> list[tuple[int, int, str]]:
    """Returns the offset, size and text of each fixed-size field in a section's table."""
    return [
        (int(row[0]), int(row[1]), row[2])
        for row in table_rows(section(number))
        if len(row) == 3 and row[0].isdigit() and row[1].isdigit()
    ]


def offset_of(number: int, start: str) -> tuple[int, int]:
    """Returns the offset and size of the only field whose text has this prefix."""
    found = [field for field in layout(number) if field[2].startswith(start)]
    assert len(found) == 1, start
    return found[0][:2]


def test_every_result_code_has_meaning_and_advice() -> None:
    for code in Code:
        assert code.meaning.endswith(".")
        assert code.advice.endswith(".")
        assert code.is_refusal == (1 <= code <= 63)


@pytest.mark.parametrize(
    ("number", "total"),
    [
        (5, limits.ENVELOPE_PREFIX_BYTES),
        (6, limits.RECORD_BYTES),
        (7, limits.EFFECT_BYTES),
        (8, limits.BLOCK_HEADER_BYTES),
        (9, limits.LEAF_BYTES),
        (3, limits.GENESIS_HEADER_BYTES),
        (12, limits.READ_TOKEN_BYTES),
        (13, limits.VOUCHER_BYTES),
        (17, receipts.FIXED_BYTES),
    ],
)
def test_layouts_have_no_gaps(number: int, total: int) -> None:
    """Each table's fields are contiguous and add up to the size in the code."""
    at = 0
    for offset, size, _ in layout(number):
        assert offset == at
        at += size
    assert at == total


def test_documented_magic_values_match_code() -> None:
    magics = {
        3: genesis.MAGIC,
        5: envelope.MAGIC,
        8: block.MAGIC,
        12: read_token.MAGIC,
        13: vouchers.MAGIC,
        17: receipts.MAGIC,
    }
    for number, magic in magics.items():
        assert f"magic `{magic.decode()}`" in section(number)


def test_documented_domain_separators_match_code() -> None:
    domains = [
        envelope.SIGNATURE_DOMAIN,
        keys.POSSESSION_DOMAIN,
        ids.OBJECT_DOMAIN,
        ids.ZONE_DOMAIN,
        continuation_records.CONT_DOMAIN,
        vouchers.VOUCHER_DOMAIN,
        quote.QUOTE_DOMAIN,
        exchange.EXCHANGE_DOMAIN,
        netting.POSITIONS_DOMAIN,
        state_rows.STATE_DOMAIN,
        read_token.READ_DOMAIN,
        proposals.ORDER_DOMAIN,
        upgrade.UPGRADE_DOMAIN,
        upgrade.LOST_DOMAIN,
        node_recovery.RECOVERY_DOMAIN,
        node_recovery.INCARNATION_DOMAIN,
    ]
    written = re.findall(r"^\| `(tallystick/[a-z]+/v1)\\0` \|", section(1), re.MULTILINE)
    assert [f"{name}\0".encode() for name in written] == domains


def test_documented_enum_values_match_code() -> None:
    for cause in results.Cause:
        assert f"{cause.value} {cause.name}" in section(7)
    overruns = ", ".join(f"{each.value} {each.name}" for each in Overrun)
    assert f"176: u16 overrun ({overruns})" in section(6)


def test_documented_header_offsets_match_encoding() -> None:
    """Compares each field of the header, block header and leaf with its encoding."""
    header = envelope.Header(
        ids.LedgerId(b"\x01" * 32),
        ids.PublicKey(b"\x02" * 32),
        ids.EnvelopeId(b"\x03" * 16),
        ids.TimestampNs(int.from_bytes(b"\x04" * 8, "little")),
        0x0505,
        b"\x06" * 32,
        atomic=True,
    ).encode()
    expected = {
        "magic": b"TSE1",
        "format version": b"\1\0",
        "flags": b"\1\0",
        "algorithm": b"\1\0",
        "record count": b"\5\5\0\0",
        "ledger id": b"\x01" * 32,
        "signer": b"\x02" * 32,
        "envelope id": b"\x03" * 16,
        "`valid_until`": b"\x04" * 8,
        "records root": b"\x06" * 32,
    }
    for name, value in expected.items():
        offset, size = offset_of(5, name)
        assert header[offset : offset + size] == value


def test_documented_leaf_offsets_match_encoding() -> None:
    data = leaf.Leaf(
        1,
        0x0202,
        ids.SequenceNumber(int.from_bytes(b"\x03" * 8, "little")),
        ids.TimestampNs(int.from_bytes(b"\x04" * 8, "little")),
        b"\x05" * 192,
        ids.Signature(b"\x06" * 64),
        b"\x07" * 32,
        b"\x08" * 32,
    ).encode()
    expected = {
        "sequence number": b"\x03" * 8,
        "timestamp": b"\x04" * 8,
        "header": b"\x05" * 192,
        "signature": b"\x06" * 64,
        "results root": b"\x07" * 32,
        "effects root": b"\x08" * 32,
    }
    for name, value in expected.items():
        offset, size = offset_of(9, name)
        assert data[offset : offset + size] == value


def test_documented_read_token_offsets_match_encoding() -> None:
    data = read_token.ReadToken(
        ids.PublicKey(b"\x01" * 32),
        ids.TimestampNs(int.from_bytes(b"\x02" * 8, "little")),
        ids.Signature(b"\x03" * 64),
    ).encode()
    expected = {
        "magic": b"TSR1",
        "format version": b"\1\0",
        "reserved": b"\0\0",
        "public key": b"\x01" * 32,
        "expiry": b"\x02" * 8,
        "signature": b"\x03" * 64,
    }
    for name, value in expected.items():
        offset, size = offset_of(12, name)
        assert data[offset : offset + size] == value
    seconds = (limits.MAX_READ_TOKEN_LIFETIME_NS, limits.READ_TOKEN_SKEW_NS)
    first, second = (each // 1_000_000_000 for each in seconds)
    assert f"`now < expiry ≤ now + {first} s + {second} s`" in section(12)
    assert f"under the key `{read_token.METADATA_KEY}`" in section(12)


def test_documented_limits_match_code() -> None:
    assert limits.MAX_RECORDS == 8190
    assert limits.ENVELOPE_PREFIX_BYTES + limits.MAX_RECORDS * limits.RECORD_BYTES == 2**20
    assert "1 to 8,190 records of 128 bytes: at most exactly 1 MiB (1,048,576 bytes)" in PAGE
    assert f"at most {limits.MAX_BLOCK_BODY_BYTES:,}" in section(8)
    assert f"0 to {limits.MAX_CONT_COUNT}" in section(6)
    assert f"**{limits.CONT_PAYLOAD_BYTES} bytes of payload**" in section(6)


def test_worked_example_is_current() -> None:
    assert section(21) == worked_example.render(), "python -m tests.vectors.worked_example"
