"""What became of a record, read back from the ledger: reports say this, and not what was typed.

The record has taken effect by then. A read that fails must not look like a payment that failed, so
nothing here raises.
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
class Posted:
    """A record as it stands in the ledger.

    Attributes:
        record: The record; None where it could not be read back.
        effects: What the rules posted for it.
        is_alone: Whether its envelope has no other record.
    """

    record: Record | Raw | None
    effects: tuple[Effect, ...] = ()
    is_alone: bool = True

    def moved(self, *causes: Cause, account: AccountId | None = None) -> int:
        """Sums up the effects of some causes, all or those that debit an account."""
        return sum(
            each.amount
            for each in self.effects
            if each.cause in causes and account in (None, each.debit_account)
        )


def read_back(client: Client, receipt: Receipt, index: int = 0) -> Posted:
    """Reads a record of the client's signer back."""
    unknown = Posted(None, is_alone=receipt.record_count == 1)
    sequence = SequenceNumber(receipt.sequence + index)
    return afterwards(lambda: posted_at(client, sequence, client.signer), unknown)


def amount_posted(client: Client, receipt: Receipt, sent: int, name: str = "amount") -> int:
    """Returns an amount as the record in the ledger has it; `sent` if it cannot be read back."""
    steps: int = getattr(read_back(client, receipt).record, name, sent)
    return steps


def posted_at(client: Client, sequence: SequenceNumber, signer: Signer) -> Posted:
    """Reads a record by its number. Its `record` is None unless the signer's principal signed it.

    Raises:
        AccessDenied, ConnectionFailed, ProtocolError: No node answered the question.
        LedgerError: The record is of a kind that is unknown here.
    """
    info = client.get_envelope(sequence, signer=signer)
    if info.receipt is None:
        return Posted(None)
    index = sequence - info.receipt.sequence
    heads = {head.index: head.data for head in Envelope.parse(info.envelope).heads()}
    effects = tuple(effect for effect in info.effects if effect.record_index == index)
    return Posted(decode(bytes(heads[index])), effects, len(heads) == 1)


def effects_of(client: Client, receipts: Iterable[Receipt]) -> list[Effect]:
    """Reads all effects of some envelopes of the client's signer."""
    found: list[Effect] = []
    for sequence in {receipt.sequence for receipt in receipts}:
        read = partial(client.get_envelope, sequence, signer=client.signer)
        info = afterwards(read, None)
        found += () if info is None else info.effects
    return found


def readable_record(entry: HistoryRecord) -> Record | Raw | None:
    """Returns the record of a history entry, or None if it has none or it cannot be decoded."""
    return afterwards(lambda: entry.record, None) if entry.data else None


def first_of(items: Iterator[_T]) -> _T | None:
    """Returns the first item and ends what yields them, such as a watch."""
    try:
        return next(items, None)
    finally:
        if isinstance(items, Generator):
            items.close()


def afterwards(read: Callable[[], _T], otherwise: _U) -> _T | _U:
    """Returns what `read` returns, or `otherwise` where the ledger cannot be asked."""
    try:
        return read()
    except (TallystickError, LedgerError):
        return otherwise
