"""Sample postings and their exported rows."""

import csv
from dataclasses import replace
from pathlib import Path

from tallystick.reading.posting import Authority, Posting, Side
from tallystick.statements.exports import finops_focus_export
from tallystick.statements.exports.export_rows import Exported
from tallystick.statements.usage import Usage
from tallystick_ledger.ids import AccountId, PrincipalId, SequenceNumber, TimestampNs

MIDYEAR_NS = 1_782_864_000_123_456_789  # 2026-07-01T00:00:00Z
POSTING = Posting(
    SequenceNumber(7),
    0,
    TimestampNs(MIDYEAR_NS),
    MIDYEAR_NS - 3_600 * 10**9,
    "CAPTURE",
    Side.DEBIT,
    -1,
    +1,
    1_234_567_890,
    Authority.PAYEE,
    b"\x0b" * 16,
    b"\x0c" * 16,
    source="PROVIDER_REPORTED",
)
USAGE = Usage(
    SequenceNumber(7),
    0,
    TimestampNs(MIDYEAR_NS),
    Side.DEBIT,
    b"\x0c" * 16,
    b"\x0e" * 16,
    b"",
    b"",
    b"\x12" * 16,
    2**64 - 1,
)


def exported(*postings: Posting, unit: str = "USD", exponent: int = 9) -> Exported:
    return Exported(AccountId(b"\x0a" * 16), PrincipalId(b"\x01" * 16), unit, exponent, postings)


def focus_rows(tmp_path: Path, *postings: Posting) -> list[dict[str, str | None]]:
    path = tmp_path / "focus.csv"
    names = bytes.hex, lambda _: "Example Ltd", {b"\x0e" * 16: "m-large"}.__getitem__
    finops_focus_export.write_focus(path, [exported(*postings)], *names, "Inference")
    with path.open() as file:
        return [{key: value or None for key, value in row.items()} for row in csv.DictReader(file)]


def focus_rows_of_every_cause(tmp_path: Path) -> list[dict[str, str | None]]:
    voucher = replace(POSTING, cause="VOUCHER", authority=Authority.PAYER, source="", amount=10**9)
    meter = replace(POSTING, cause="METER", model=b"\x0e" * 16)
    transfer = replace(POSTING, cause="TRANSFER")
    received = replace(POSTING, side=Side.CREDIT)
    back = replace(received, cause="REFUND", authority=Authority.PAYER, origin=b"", source="")
    given = replace(back, side=Side.DEBIT)
    again = replace(back, cause="REPRICE", amount=10**8)
    return focus_rows(tmp_path, POSTING, voucher, transfer, received, back, given, meter, again)
