"""Finds earlier records, such as the payment that a refund refers to.

A correction cites a record only by sequence number, and its amount is in that record's unit. A
payee cannot read the payer's envelope, but the record appears in the payee account's history, so
these functions search the histories of the accounts in the address book.
"""

from collections.abc import Iterator, Sequence

from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.reading.history import HistoryRecord
from tallystick.reading.posting import CHARGES
from tallystick_cli.support.posted_records import (
    fetch_posted,
    try_read,
)
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId, SequenceNumber
from tallystick_ledger.records import Capture, Meter, Raw, Record, ServedUsage, Transfer
from tallystick_ledger.results import Effect
from tallystick_ledger.state_rows import AccountRow


def cited_account(
    opened: Session, sequence: int, *, of_payee: bool, signer: Signer | None = None
) -> AccountId | None:
    """Returns the signer's account, as payer or payee, in the earlier record that a correction
    refers to, or None.

    Searches the accounts in the address book, reading with `signer` or else the client's key.

    Raises:
        AccessDenied: The key is not allowed to read accounts.
    """
    client, signer = opened.client, signer or opened.client.signer
    number = SequenceNumber(sequence)
    own = fetch_posted(client, number, signer)
    if own.record is not None:
        named = list(_party_accounts(own.record, own.effects, of_payee=of_payee))
        return next(_filter_owned(opened, named, signer), None)
    noted = [entry.id for entry in opened.book.accounts.values()]
    for account in _filter_owned(opened, noted, signer):
        found = find_record(opened, account, number, signer)
        record = None if found is None else found.record
        effects = () if found is None else found.effects
        if record is not None and account in _party_accounts(record, effects, of_payee=of_payee):
            return account
    return None


def charge_at(
    opened: Session, sequence: int, account: AccountId
) -> tuple[Capture | Meter, ServedUsage, HistoryRecord]:
    """Returns the charge at `sequence` with its usage and its history entry.

    Raises:
        InvalidArgument: The record is not a CAPTURE or METER with usage.
    """
    signer = opened.client.signer
    found = find_record(opened, account, SequenceNumber(sequence), signer)
    record = None if found is None else found.record
    usage = record.usage if isinstance(record, Capture | Meter) else None
    if found is None or not isinstance(record, Capture | Meter) or usage is None:
        raise InvalidArgument(
            f"Cannot reprice record {sequence}: it has no usage.",
            advice="Refund an amount instead: tallystick refund.",
        )
    return record, usage, found


def find_own_record(opened: Session, sequence: int) -> tuple[AccountId, HistoryRecord] | None:
    """Searches the signer's accounts for a record by its sequence number.

    Raises:
        AccessDenied: The key is not allowed to read accounts.
        ConfigurationError: No key is configured.
    """
    for account in _own_accounts(opened):
        found = find_record(opened, account, SequenceNumber(sequence), opened.client.signer)
        if found is not None:
            return account, found
    return None


def _own_accounts(opened: Session) -> list[AccountId]:
    signer = opened.client.signer
    noted = _filter_owned(opened, [entry.id for entry in opened.book.accounts.values()], signer)
    rows = opened.client.rows(AccountRow, signer=signer)
    listed = try_read(lambda: [row.account for row in rows if row.owner == signer.principal], [])
    return list(dict.fromkeys([*noted, *listed]))


def _filter_owned(
    opened: Session, accounts: list[AccountId], signer: Signer
) -> Iterator[AccountId]:
    for row in opened.client.accounts.get_many(accounts, signer=signer):
        if row is not None and row.owner == signer.principal:
            yield row.account


def find_record(
    opened: Session, account: AccountId, sequence: SequenceNumber, signer: Signer | None = None
) -> HistoryRecord | None:
    """Returns the record at `sequence` in an account's history, or None."""
    history = opened.client.history
    end = history.cursor(signer=signer)
    if not 0 < sequence < end.next_sequence:
        return None
    try:
        start = end.moved_to(sequence)
        page = history.since(account, start, page_size=1, with_conts=True, signer=signer)
    except InvalidArgument:  # the key cannot read the account
        return None
    return next((each for each in page.records if each.sequence == sequence), None)


def _party_accounts(
    record: Record | Raw, effects: Sequence[Effect], *, of_payee: bool
) -> set[AccountId]:
    # A call's last record may only release the rest of its hold, or leave a claim.
    hold = getattr(record, "hold", None)
    paying = [each for each in effects if each.cause.name in CHARGES or each.origin == hold]
    if paying:
        return {each.credit_account if of_payee else each.debit_account for each in paying}
    if not isinstance(record, Transfer):
        return set()
    return {record.credit_account if of_payee else record.debit_account}
