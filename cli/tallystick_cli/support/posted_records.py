"""Reads back submitted records, so that commands report what the ledger did.

The record has already taken effect, so a failed read must not look like a failed payment. Only
`fetch_posted` raises.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

from tallystick.client import Client
from tallystick.errors import TallystickError
from tallystick.keys.keyfile import Signer
from tallystick.reading.history import HistoryRecord
from tallystick.results import Receipt
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import AccountId, SequenceNumber
from tallystick_ledger.records import Raw, Record, decode
from tallystick_ledger.results import Cause, Effect

_T = TypeVar("_T")
_U = TypeVar("_U")


@dataclass(frozen=True, slots=True)
class PostedRecord:
    """A record and its effects, as read back from the ledger.

    `record` is None if it could not be read. `is_alone` means it is its envelope's only record.
    """

    record: Record | Raw | None
    effects: tuple[Effect, ...] = ()
    is_alone: bool = True

    def sum_effects(self, *causes: Cause, account: AccountId | None = None) -> int:
        """Sums the amounts of the effects with the given causes. If `account` is given, counts only
        its debits.
        """
        return sum(
            each.amount
            for each in self.effects
            if each.cause in causes and account in (None, each.debit_account)
        )


def read_back(client: Client, receipt: Receipt, index: int = 0) -> PostedRecord:
    """Reads back a submitted record. The result's `record` is None if that fails."""
    unknown = PostedRecord(None, is_alone=receipt.record_count == 1)
    sequence = SequenceNumber(receipt.sequence + index)
    return try_read(lambda: fetch_posted(client, sequence, client.signer), unknown)


def amount_posted(client: Client, receipt: Receipt, sent: int, name: str = "amount") -> int:
    """Returns the amount that the ledger recorded, or the submitted amount `sent` if the record
    cannot be read.
    """
    steps: int = getattr(read_back(client, receipt).record, name, sent)
    return steps


def fetch_posted(client: Client, sequence: SequenceNumber, signer: Signer) -> PostedRecord:
    """Fetches the record at `sequence` and its effects.

    The result's `record` is None unless the signer's principal signed it.

    Raises:
        AccessDenied, ConnectionFailed, ProtocolError: The read failed.
        LedgerError: The record's kind is unknown to this version.
    """
    info = client.get_envelope(sequence, signer=signer)
    if info.receipt is None:
        return PostedRecord(None)
    index = sequence - info.receipt.sequence
    heads = {head.index: head.data for head in Envelope.parse(info.envelope).heads()}
    effects = tuple(effect for effect in info.effects if effect.record_index == index)
    return PostedRecord(decode(bytes(heads[index])), effects, len(heads) == 1)


def fetch_effects(client: Client, receipts: Iterable[Receipt]) -> list[Effect]:
    """Returns the effects of the given envelopes, skipping any that cannot be read."""
    found: list[Effect] = []
    for sequence in {receipt.sequence for receipt in receipts}:
        read = partial(client.get_envelope, sequence, signer=client.signer)
        info = try_read(read, None)
        found += () if info is None else info.effects
    return found


def readable_record(entry: HistoryRecord) -> Record | Raw | None:
    """Decodes a history entry's record. Returns None if it is absent or malformed."""
    return try_read(lambda: entry.record, None) if entry.data else None


def first_or_none(items: Iterator[_T]) -> _T | None:
    """Returns an iterator's first item, or None, and closes the iterator."""
    try:
        return next(items, None)
    finally:
        if isinstance(items, Generator):
            items.close()


def try_read(read: Callable[[], _T], otherwise: _U) -> _T | _U:
    """Runs a best-effort read and returns `otherwise` if it fails."""
    try:
        return read()
    except (TallystickError, LedgerError):
        return otherwise
