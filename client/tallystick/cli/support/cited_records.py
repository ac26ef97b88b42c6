"""Finds out which of your accounts an earlier record debited or credited, by its number.

Corrections name a record only by its sequence number, and their amount is in the record's unit. A
payee cannot read the payer's envelope, but the record is in the history of the account that was
paid. So this searches the histories of all accounts in the address book.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from tallystick.cli.support.posted_records import afterwards, first_of, posted_at, readable_record
from tallystick.cli.support.session import Session
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.limits import MAX_PAGE_RECORDS
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick.reading.reused_references import KINDS
from tallystick_ledger.ids import AccountId, SequenceNumber, TimestampNs
from tallystick_ledger.records import Capture, Meter, Raw, Record, ServedUsage, Transfer
from tallystick_ledger.results import Cause, Effect
from tallystick_ledger.state_rows import AccountRow

_PAYING: Final = frozenset({Cause.CAPTURE, Cause.VOUCHER, Cause.METER})
# Searches read histories one by one, so these keep a command quick on a large ledger.
_MAX_SEARCHED_ACCOUNTS: Final = 100
_MAX_SEARCHED_RECORDS: Final = 20_000


def cited_account(
    opened: Session, sequence: int, *, of_payee: bool, signer: Signer | None = None
) -> AccountId | None:
    """Finds the signer's account on one side of a payment.

    Args:
        opened: The session with the address book.
        sequence: The number of the record that paid.
        of_payee: Whether the signer was paid; otherwise the signer paid.
        signer: The signer; None for the client's.

    Returns:
        None where the record touched none of these accounts.

    Raises:
        AccessDenied: The signer's key reads no accounts.
    """
    client, signer = opened.client, signer or opened.client.signer
    number = SequenceNumber(sequence)
    own = posted_at(client, number, signer)
    if own.record is not None:
        named = list(_side(own.record, own.effects, of_payee=of_payee))
        return next(_owned(opened, named, signer), None)
    noted = [entry.id for entry in opened.book.accounts.values()]
    for account in _owned(opened, noted, signer):
        found = record_of(opened, account, number, signer)
        record = None if found is None else found.record
        effects = () if found is None else found.effects
        if record is not None and account in _side(record, effects, of_payee=of_payee):
            return account
    return None


def charge_at(
    opened: Session, sequence: int, account: AccountId
) -> tuple[Capture | Meter, ServedUsage, TimestampNs]:
    """Reads a charge, its usage and its time out of the history of an account that it paid.

    Raises:
        InvalidArgument: It is no capture or METER with a usage.
    """
    signer = opened.client.signer
    found = record_of(opened, account, SequenceNumber(sequence), signer)
    record = None if found is None else found.record
    usage = record.usage if isinstance(record, Capture | Meter) else None
    if found is None or not isinstance(record, Capture | Meter) or usage is None:
        raise InvalidArgument(
            f"Record {sequence} has no usage that can be priced.",
            advice="Return an amount instead: tallystick refund.",
        )
    return record, usage, found.timestamp_ns


def find_own_record(opened: Session, sequence: int) -> tuple[AccountId, HistoryRecord] | None:
    """Finds a record in the histories of the signer's accounts, such as a charge by a seller.

    Raises:
        AccessDenied: The signer's key reads no accounts.
        ConfigurationError: There is no signer.
    """
    for account in _own_accounts(opened):
        found = record_of(opened, account, SequenceNumber(sequence), opened.client.signer)
        if found is not None:
            return account, found
    return None


def find_earlier_use(
    opened: Session, refused: Record, accounts: Sequence[AccountId]
) -> HistoryRecord | None:
    """Finds the signer's latest record that used the unique reference of a refused record.

    Args:
        opened: The session whose signer was refused.
        refused: The record that was refused with REFERENCE_USED.
        accounts: Searched before the signer's other accounts.
    """
    client, reference = opened.client, getattr(refused, "reference", 0)
    keys = {client.signer.public_key, *(row.key for row in afterwards(client.keys, []))}
    kinds = tuple(kind for kind in KINDS if kind >> 8 == refused.GROUP)
    wanted = HistoryFilter(kinds, Outcome.EXECUTED)
    entries = (
        entry
        for account in dict.fromkeys([*accounts, *_own_accounts(opened)])
        for entry in client.history(
            account, wanted=wanted, page_size=MAX_PAGE_RECORDS, signer=client.signer
        )
    )
    for entry in islice(entries, _MAX_SEARCHED_RECORDS):
        record = readable_record(entry) if entry.ok and entry.signer in keys else None
        if getattr(record, "unique", False) and getattr(record, "reference", 0) == reference:
            return entry
    return None


def _own_accounts(opened: Session) -> list[AccountId]:
    """Returns the signer's accounts, starting with those in the address book."""
    signer = opened.client.signer
    noted = _owned(opened, [entry.id for entry in opened.book.accounts.values()], signer)
    rows = islice(opened.client.rows(AccountRow, signer=signer), _MAX_SEARCHED_ACCOUNTS)
    listed = afterwards(lambda: [row.account for row in rows if row.owner == signer.principal], [])
    return list(dict.fromkeys([*noted, *listed]))


def _owned(opened: Session, accounts: list[AccountId], signer: Signer) -> Iterator[AccountId]:
    for row in opened.client.accounts.get_many(accounts, signer=signer):
        if row is not None and row.owner == signer.principal:
            yield row.account


def record_of(
    opened: Session, account: AccountId, sequence: SequenceNumber, signer: Signer | None = None
) -> HistoryRecord | None:
    """Reads one record of an account's history."""
    newest = first_of(opened.client.history(account, page_size=1, signer=signer))
    if newest is None or newest.sequence < sequence:
        return None  # there is nothing to wait for
    watch = opened.client.history.watch
    found = first_of(watch(account, from_sequence=sequence, with_conts=True, signer=signer))
    return found if found is not None and found.sequence == sequence else None


def _side(record: Record | Raw, effects: Sequence[Effect], *, of_payee: bool) -> set[AccountId]:
    """The accounts that a record paid, or was paid from."""
    paying = [effect for effect in effects if effect.cause in _PAYING]
    if paying:
        return {each.credit_account if of_payee else each.debit_account for each in paying}
    if not isinstance(record, Transfer):
        return set()
    return {record.credit_account if of_payee else record.debit_account}
