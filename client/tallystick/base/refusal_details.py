"""Adds amounts and accounts to the errors for rejected records.

The ledger returns only a result code, but the SDK knows the request. Services show these messages
to their customers.
"""

from typing import Final

from tallystick.building.draft import Draft
from tallystick.errors import FundsHeld, InsufficientFunds, RecordRefused
from tallystick.reading.card_cache import CardCache
from tallystick.texts.id_resolution import NamedIds
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NO_ID, AccountId, MandateId
from tallystick_ledger.records import Capture, Raw, Record, Release, Reserve

# The amount and account field names of records that debit an account.
_AMOUNTS: Final = ("amount", "maximum", "additional", "deposit")
_ACCOUNTS: Final = ("debit_account", "payer_account")
_WRONG_SIGNER: Final = frozenset({Code.SCOPE_DENIED, Code.DEBIT_NOT_FOUND})
CHOOSE_KEY: Final = "To choose a key, pass key= to `from_profile`, or signer= to the method."


def add_details(
    error: RecordRefused, draft: Draft, ids: NamedIds, cards: CardCache
) -> RecordRefused:
    """Adds details from the rejected record to an error, and returns the error."""
    record, written, reason = draft.record_at(error.index), "", error.reason
    if isinstance(error, InsufficientFunds | FundsHeld):
        error.needed, error.account = _required_funds(record)
        if error.needed is not None:
            written = format_amount(error.needed, record, ids, cards)
            amount = written or (f"{error.needed} minor units")
            reason = f"{ids.account_text(error.account)} does not have {amount}."
            if isinstance(error, FundsHeld):
                reason = (
                    f"{ids.account_text(error.account)} does not have {amount} available, because "
                    "holds reserve too much of its balance."
                )
    if error.code == Code.RESERVED_NONZERO.name and _is_cross_ledger(record):
        reason = (
            "A destination or a reason requires rules version 3, but this ledger uses an older "
            "version."
        )
        error.advice = "The ledger's operators can upgrade it: see `tallystick rules --help`."
    if mandate := mismatched_mandate(error, record):
        account = ids.account_text(_required_funds(record)[1])
        reason = f"{account} is not the payer of the mandate {mandate.hex()}."
        error.advice = (
            "Pass a mandate that this payer has given. `tallystick mandate list` shows each "
            "mandate's payer."
        )
    elif error.refusal in _WRONG_SIGNER:
        key = draft.signer.name or draft.signer.public_key.hex()
        error.advice = f"The key {key!r} signed. {error.refusal.advice} {CHOOSE_KEY}"
    error.say(reason, is_alone=draft.is_single)
    if written:
        error.message = error.message.replace("too low", f"too low for {written}")
    return error


def mismatched_mandate(error: RecordRefused, record: Record | Raw) -> MandateId | None:
    """Returns a charge's mandate if the ledger refused it for being another account's."""
    mandate = getattr(getattr(record, "terms", None) or record, "mandate", NO_ID)
    return MandateId(mandate) if any(mandate) and error.refusal is Code.DEBIT_NOT_FOUND else None


def format_amount(amount: int, record: Record | Raw, ids: NamedIds, cards: CardCache) -> str:
    """Formats an amount in the record's unit, or returns "" if the unit is unknown.

    The unit comes from the record's accounts, or from the quote or rate card that prices it.
    """
    prices = getattr(record, "quote", None) or getattr(record, "terms", None) or record
    unit = getattr(prices, "unit", None) or cards.unit_of(getattr(prices, "card", None))
    accounts = (getattr(record, name, None) for name in (*_ACCOUNTS, "payee_account"))
    return ids.write_known(amount, unit, {each for each in accounts if each})


def _is_cross_ledger(record: Record | Raw) -> bool:
    """Whether a record uses a cross-ledger field that requires rules version 3."""
    if isinstance(record, Release):
        return record.reason != 0
    return isinstance(record, Reserve | Capture) and record.destination is not None


def _required_funds(record: Record | Raw) -> tuple[int | None, AccountId | None]:
    """Returns the amount that a record requires and the account that it debits."""
    needed = next(filter(None, (getattr(record, name, None) for name in _AMOUNTS)), None)
    account = next(filter(None, (getattr(record, name, None) for name in _ACCOUNTS)), None)
    return needed, None if account is None else AccountId(account)
