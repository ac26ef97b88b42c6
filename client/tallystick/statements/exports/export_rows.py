"""Converts postings and usage to flat rows for export.

Each posting is one row. The `_steps` columns are integers in minor units, and `exponent` is the
number of decimals. The changes are signed, so they can be summed: `posted_steps` for the balance,
and `pending_debits_steps` and `pending_credits_steps` for held funds.

The usage table has one row per record and meter, with a signed integer quantity. Its `sequence` and
`part` match the charge's posting.

Both tables end with human-readable columns: local time, decimal amounts and names. `csv_files` and
`parquet_files` write the rows.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, tzinfo
from functools import lru_cache
from typing import Any, Final

from tallystick.reading.posting import Authority, Posting, Side
from tallystick.statements.usage import Usage
from tallystick.texts.timestamps import format_instant
from tallystick_ledger.ids import AccountId, PrincipalId, SequenceNumber, TimestampNs

Row = dict[str, Any]
Name = Callable[[bytes], str]


def _empty_name(_: bytes) -> str:
    return ""


@dataclass(frozen=True, slots=True)
class Names:
    """Functions that return the display name of an ID, or "" if it has none.

    `name` covers models, tiers, regions and meters.
    """

    account: Name = _empty_name
    principal: Name = _empty_name
    name: Name = _empty_name


@dataclass(frozen=True, slots=True)
class Exported:
    """An account to export, with its postings and usage in the period.

    `unit` is a symbol or ID, with `exponent` decimals. `last_sequence` finds the last posting
    before a timestamp, and `counterparty` the other account of a hold or channel.
    `returns_transfer` tells whether a record refunds a transfer. Without it, only the transfers in
    `postings` are known.
    """

    account: AccountId
    owner: PrincipalId
    unit: str
    exponent: int
    postings: Iterable[Posting]
    usages: Iterable[Usage] = ()
    last_sequence: Callable[[int], int] | None = None
    counterparty: Callable[[bytes], bytes] | None = None
    returns_transfer: Callable[[int], bool] | None = None


def _without_returned_transfers(of: Exported) -> Iterator[Posting]:
    """Yields the postings, except for refunds of transfers, which correct no charge.

    Without `of.returns_transfer`, it recognizes only the transfers among these postings.
    """
    transfers: set[int] = set()
    for posting in of.postings:
        if of.returns_transfer:
            if posting.cited and of.returns_transfer(posting.sequence):
                continue
        elif posting.cause == "TRANSFER":
            transfers.add(posting.sequence)
        if posting.cited not in transfers:
            yield posting


def row_of(of: Exported, posting: Posting) -> Row:
    pending = posting.pending * posting.amount
    is_debit = posting.side is Side.DEBIT
    return {
        "account": of.account.hex(),
        "owner": of.owner.hex(),
        "sequence": posting.sequence,
        "part": posting.part,
        "timestamp_ns": posting.timestamp_ns,
        "occurred_at_ns": posting.occurred_at_ns or None,
        "cause": posting.cause,
        "side": posting.side.value,
        "amount_steps": posting.amount,
        "exponent": of.exponent,
        "posted_steps": posting.posted_change,
        "pending_debits_steps": pending if is_debit else 0,
        "pending_credits_steps": 0 if is_debit else pending,
        "authority": posting.authority.value,
        "source": posting.source or None,
        "counterparty": posting.counterparty.hex() or None,
        "origin": posting.origin.hex() or None,
        "end_state": posting.end_state or None,
        "card": posting.card.hex() or None,
        "grant": posting.grant.hex() or None,
        "model": posting.model.hex() or None,
        "envelope_id": posting.envelope_id.hex() or None,
        "signer": posting.signer.hex() or None,
        "reference": str(posting.reference) if posting.reference else None,
    }


def usage_row_of(of: Exported, usage: Usage) -> Row:
    return {
        "account": of.account.hex(),
        "owner": of.owner.hex(),
        "sequence": usage.sequence,
        "part": usage.part,
        "timestamp_ns": usage.timestamp_ns,
        "side": usage.side.value,
        "origin": usage.origin.hex() or None,
        "model": usage.model.hex() or None,
        "tier": usage.tier.hex() or None,
        "region": usage.region.hex() or None,
        "meter": usage.meter.hex(),
        "quantity": usage.quantity,
    }


def readable_row_of(of: Exported, posting: Posting, names: Names, zone: tzinfo = UTC) -> Row:
    """Returns a posting's human-readable columns: local time, decimals and names."""
    pending = posting.pending * posting.amount
    is_debit = posting.side is Side.DEBIT
    return {
        "time": format_instant(posting.timestamp_ns, zone),
        "time_zone": str(zone),
        "amount": decimal_text(posting.amount, of.exponent),
        "posted": decimal_text(posting.posted_change, of.exponent),
        "pending_debits": decimal_text(pending if is_debit else 0, of.exponent),
        "pending_credits": decimal_text(0 if is_debit else pending, of.exponent),
        "account_name": names.account(of.account),
        "owner_name": names.principal(of.owner),
        "counterparty_name": names.account(posting.counterparty) if posting.counterparty else "",
        "model_name": names.name(posting.model) if posting.model else "",
    }


def readable_usage_row_of(of: Exported, usage: Usage, names: Names, zone: tzinfo = UTC) -> Row:
    """Returns a usage entry's human-readable columns: local time and names."""
    return {
        "time": format_instant(usage.timestamp_ns, zone),
        "time_zone": str(zone),
        "account_name": names.account(of.account),
        "owner_name": names.principal(of.owner),
        "model_name": names.name(usage.model) if usage.model else "",
        "tier_name": names.name(usage.tier) if usage.tier else "",
        "region_name": names.name(usage.region) if usage.region else "",
        "meter_name": names.name(usage.meter),
    }


class Decimal(str):
    """A decimal number kept as a string, so that it is never converted to a float."""

    __slots__ = ()


@lru_cache(64)  # a row and its neighbours repeat their amounts
def decimal_text(steps: int, exponent: int) -> str:
    """Formats an amount in minor units as an exact decimal, such as `12.5`.

    Whole numbers end in `.0`, because readers that infer types would take `18000` for an integer
    and reject it in a decimal column.
    """
    digits = str(abs(steps)).rjust(exponent + 1, "0")
    whole, fraction = digits[: len(digits) - exponent], digits[len(digits) - exponent :]
    return Decimal(f"{'-' if steps < 0 else ''}{whole}.{fraction.rstrip('0') or '0'}")


# Empty placeholders, used to derive the column names from the row builders.
NOBODY: Final = Exported(AccountId(b""), PrincipalId(b""), "", 0, ())
NOTHING: Final = Posting(
    SequenceNumber(0), 0, TimestampNs(0), 0, "", Side.DEBIT, 0, 0, 0, Authority.RULE, b""
)
_UNUSED: Final = Usage(SequenceNumber(0), 0, TimestampNs(0), Side.DEBIT, b"", b"", b"", b"", b"", 0)
COLUMNS: Final = tuple(row_of(NOBODY, NOTHING))
USAGE_COLUMNS: Final = tuple(usage_row_of(NOBODY, _UNUSED))
READABLE_COLUMNS: Final = tuple(readable_row_of(NOBODY, NOTHING, Names()))
READABLE_USAGE_COLUMNS: Final = tuple(readable_usage_row_of(NOBODY, _UNUSED, Names()))
