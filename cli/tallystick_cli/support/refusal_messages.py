"""Adds names, amounts and advice to the errors for rejected records.

The state behind a rejection is read afterwards and may have changed. If it no longer explains the
rejection, the result code's default message is kept.
"""

from contextlib import suppress
from typing import Final

from tallystick.base.refusal_details import CHOOSE_KEY, explain_older_rules, mismatched_mandate
from tallystick.errors import RecordRefused, ReferenceUsed, TallystickError
from tallystick.profile import KEYS_DIRECTORY
from tallystick_cli.support import keyring
from tallystick_cli.support.cited_records import cited_account
from tallystick_cli.support.formatting import moment
from tallystick_cli.support.posted_records import read_back
from tallystick_cli.support.session import Session, find_signer, owner_matcher
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NO_ID, AccountId, MandateId, issuance_account
from tallystick_ledger.records import (
    Burn,
    CreditLimit,
    DisputeAnswer,
    Extend,
    Fail,
    Issue,
    Key,
    KeyOperation,
    Limit,
    PayClaim,
    Raw,
    Record,
    Refund,
    Reprice,
    TopUp,
)
from tallystick_ledger.state_rows import AccountFlags, MandateRow

# Field names that records use for the paying or target account, and for the amount.
_ACCOUNTS: Final = ("debit_account", "payer_account", "pool_account", "account")
_AMOUNTS: Final = ("amount", "maximum", "deposit", "additional")
_FUNDS: Final = frozenset({Code.INSUFFICIENT_FUNDS, Code.FUNDS_HELD})
_OF_OTHERS: Final = frozenset(
    {Code.DEBIT_NOT_FOUND, Code.ACCOUNT_NOT_FOUND, Code.UNIT_NOT_FOUND, Code.SCOPE_DENIED}
)


def explain_rejection(opened: Session, error: RecordRefused) -> None:
    """Improves a `RecordRefused` error in place with details read from the ledger."""
    if error.refusal in _OF_OTHERS:
        error.advice = error.advice.replace(CHOOSE_KEY, "To choose a key, add -k NAME.")
    posted = read_back(opened.client, error.receipt, error.index)
    if posted.is_alone:
        error.details = error.details.removeprefix(f"Record {error.index}: ")
    if posted.record is None:
        return
    with suppress(TallystickError):  # keep the original error
        _add_cause(opened, error, posted.record)


def _add_cause(opened: Session, error: RecordRefused, record: Record | Raw) -> None:
    """Rewrites the error's details and advice, for the result codes that it can explain better."""
    if error.refusal in _FUNDS:
        _add_amounts(opened, error, record)
        _add_netting_advice(opened, error, record)
    elif reason := explain_older_rules(error, record):
        error.details = reason
    elif mandate := mismatched_mandate(error, record):
        _add_mandates_payer(opened, error, mandate)
    elif error.refusal in _OF_OTHERS:  # these codes can also mean that the wrong key has signed
        _add_owner(opened, error, record)
    elif isinstance(error, ReferenceUsed):
        _add_earlier_use(opened, error, record)
    elif error.refusal is Code.NOT_PAYEE:
        _add_payee(error, record)
    elif error.refusal is Code.KEY_NOT_FOUND and isinstance(record, Limit):
        error.details = "SPEND key not found for this principal. Key limits apply to SPEND keys."
        error.advice = (
            "Create one with `tallystick key add NAME --scope spend`, or set the limit on an "
            "account."
        )
    elif error.refusal is Code.EXPIRY_INVALID and _is_extension(record):
        error.details = "The key never expires, or is already valid for longer."
        error.advice = "`tallystick key registered` shows its expiry, which cannot be shortened."


def _is_extension(record: Record | Raw) -> bool:
    return isinstance(record, Key) and record.operation is KeyOperation.RENEW


def _add_amounts(opened: Session, error: RecordRefused, record: Record | Raw) -> None:
    account = _debit_account(opened, record)
    needed = next((getattr(record, name) for name in _AMOUNTS if hasattr(record, name)), 0)
    row = None if account is None else opened.fetch_account(account)
    if row is None or row.available >= needed:
        return
    error.details = (
        f"{opened.book.account_name(row.account)} has "
        f"{opened.format_amount(row.available, row.unit)} "
        f"available, {opened.format_amount(needed, row.unit)} is needed."
    )
    if row.debits_pending:
        error.details += (
            f" Another {opened.format_amount(row.debits_pending, row.unit)} is on hold."
        )
    if isinstance(record, Refund | DisputeAnswer):
        error.advice = (
            "A refund comes from the account that was paid. Transfer "
            f"{opened.format_amount(needed - row.available, row.unit)} to it, or wait for new "
            "earnings, and try again. Keep a reserve for refunds when you pay earnings out."
        )


def _add_netting_advice(opened: Session, error: RecordRefused, record: Record | Raw) -> None:
    """Advises either more funds or, in a deferred unit, a higher maximum debt."""
    payer = _debit_account(opened, record)
    # FUNDS_HELD keeps its advice: the funds exist, and return when a hold ends.
    if payer is None or error.refusal is not Code.INSUFFICIENT_FUNDS:
        return
    # Under a mandate, the signer can read only the payee's account, which has the same unit.
    row = opened.fetch_account(payer) or opened.fetch_account(
        getattr(record, "payee_account", payer)
    )
    if row is not None and row.flags & AccountFlags.DEFERRED:
        name, unit = opened.book.account_name(payer), opened.book.symbol(row.unit) or row.unit.hex()
        error.advice = (
            f"{name} would exceed its maximum debt. Wait until the netting window is settled. Or "
            f"have the clearing house run `tallystick netting admit {unit} {name} AMOUNT` with a "
            "higher maximum, and then the account's owner `tallystick netting join`."
        )
    elif row is not None and error.advice == error.refusal.advice:
        # The default advice also mentions netting, which does not apply to this unit. More specific
        # advice, such as that for a refund, is kept.
        error.advice = "Add funds to the account first."


def _add_mandates_payer(opened: Session, error: RecordRefused, mandate: MandateId) -> None:
    (row,) = opened.client.rows.get(MandateRow, [mandate])
    if row is not None:
        error.details += f" Its payer is {opened.book.account_name(row.payer_account)}."


def _add_owner(opened: Session, error: RecordRefused, record: Record | Raw) -> None:
    """Adds the account's owner and the key to use to a permission error."""
    if isinstance(record, Issue | Burn | CreditLimit | Fail):
        account = issuance_account(record.unit)
        name = opened.book.symbol(record.unit) or record.unit.hex()
    else:
        account = _debit_account(opened, record) or AccountId(NO_ID)
        name = opened.book.account_name(account)
    if not any(account):
        error.advice = "Add -k NAME. Run `tallystick key list` to see the keys."
        return
    signer = find_signer(opened, owner_matcher(account))
    if signer is None:
        error.details += f" No key in {KEYS_DIRECTORY}/ belongs to the owner of {name}."
        # `tallystick account open` names accounts after their owners.
        owner = name.partition(".")[0]
        example = owner if owner in opened.book.principals else "NAME"
        error.advice = f"Pass the owner's key: -k {example}."
    elif signer.public_key != opened.client.signer.public_key:
        owner = opened.book.principal_name(signer.principal)
        used = keyring.key_name(opened.directory, opened.client.signer.public_key)
        error.details += f" {name} belongs to {owner}; the key {used} cannot sign for it."
        error.advice = f"Add -k {signer.name}."


def _add_earlier_use(opened: Session, error: ReferenceUsed, record: Record | Raw) -> None:
    if error.original is None:
        account = _debit_account(opened, record)
        if isinstance(record, Issue):
            account = issuance_account(record.unit)
        name = "ACCOUNT" if account is None else account.hex()
        key = getattr(record, "reference", "KEY")
        error.advice = f"To find that record: tallystick history {name} --reference {key}"
        return
    error.details += f" That was at {moment(error.original.timestamp_ns)}. Nothing has changed."
    show = f"To check that record: tallystick show {error.original.sequence}"
    error.advice = show if error.same_request else f"{error.advice} {show}"


def _add_payee(error: RecordRefused, record: Record | Raw) -> None:
    if isinstance(record, Refund | Reprice):
        error.advice = (
            "Only the payee can refund. To request a refund: tallystick dispute open "
            f"{record.cited} AMOUNT"
        )
    elif isinstance(record, DisputeAnswer | PayClaim):
        error.advice = "Sign with a key of the payee: -k NAME."


def _debit_account(opened: Session, record: Record | Raw) -> AccountId | None:
    """Returns the account that a record draws funds from, if any."""
    if isinstance(record, Refund | DisputeAnswer):
        return cited_account(opened, record.cited, of_payee=True)
    if isinstance(record, Extend):
        (hold,) = opened.client.holds.get([record.hold])
        return None if hold is None else hold.payer_account
    if isinstance(record, TopUp):
        (channel,) = opened.client.channels.get([record.channel])
        return None if channel is None else channel.payer_account
    return next((getattr(record, name) for name in _ACCOUNTS if hasattr(record, name)), None)
