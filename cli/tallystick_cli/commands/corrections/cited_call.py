"""Finds the call of a record that a command cites, and checks its payer."""

from typing import Final

from tallystick.base.blocking_calls import run
from tallystick.base.connection import Connection
from tallystick.errors import InvalidArgument
from tallystick.reading.whole_calls import call_id
from tallystick.resources._call_search import CallSearch, FoundCall
from tallystick.resources._cited_payment import CitedPayment
from tallystick.transport.retry import TimeLeft
from tallystick_cli.support.cited_records import find_own_record, find_record
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId, SequenceNumber

# The records that each step of a search reads, if the call is only described.
MAX_RECORDS_TO_DESCRIBE: Final = 20_000


def find_call(opened: Session, cited: int, account: AccountId | None, limit: int) -> FoundCall:
    """Returns the call of a record in the history of `account`, or else of any own account.

    Raises:
        InvalidArgument: The record belongs to no call of the signer.
        LookupFailed: A step has more than `limit` records, or the RESERVE was not found.
        TallystickError: The history cannot be read.
    """
    if account is None:
        account, entry = find_own_record(opened, cited) or (None, None)
    else:
        entry = find_record(opened, account, SequenceNumber(cited))
    if account is None or entry is None or not call_id(entry):
        raise InvalidArgument(
            f"Record {cited} belongs to no hold or metered payment of this key's accounts.",
            advice="Check -k and the sequence number. Refund a transfer or voucher without --call.",
        )
    return run(CallSearch(_connection(opened), None, account, entry, limit).run())


def check_payer(opened: Session, cited: int, payer: AccountId | None, found: FoundCall) -> None:
    """Checks `--payer` against a whole call, as the SDK does against a single payment."""
    payment = CitedPayment(_connection(opened), cited, payer, opened.client.signer, TimeLeft(None))
    run(payment.check_payer(found.payer))


def _connection(opened: Session) -> Connection:
    return opened.client._connection  # noqa: SLF001 - the SDK corrects only single payments
