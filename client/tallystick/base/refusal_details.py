"""Adds amounts and accounts to the errors for rejected records.

The ledger returns only a result code, but the SDK knows the request. Services show these messages
to their customers.
"""

from typing import Final

from tallystick.building.draft import Draft
from tallystick.errors import FundsHeld, InsufficientFunds, RecordRefused
from tallystick.reading.card_cache import CardCache
from tallystick.texts.id_resolution import NamedIds
from tallystick_ledger import rules
from tallystick_ledger.code_messages import UPGRADE_ADVICE
from tallystick_ledger.codes import Code
from tallystick_ledger.errors import RecordError
from tallystick_ledger.ids import NO_ID, AccountId, MandateId
from tallystick_ledger.records import Raw, Record, decode

# The amount and account field names of records that debit an account.
_AMOUNTS: Final = ("amount", "maximum", "additional", "deposit")
_ACCOUNTS: Final = ("debit_account", "payer_account")
_WRONG_SIGNER: Final = frozenset({Code.SCOPE_DENIED, Code.DEBIT_NOT_FOUND})
_OF_SHAPE: Final = frozenset(
    {Code.UNKNOWN_KIND, Code.UNKNOWN_FLAGS, Code.RESERVED_NONZERO, Code.BAD_FIELD}
)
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
    reason = explain_older_rules(error, record) or reason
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


def explain_older_rules(error: RecordRefused, record: Record | Raw) -> str:
    """Sets the advice and returns the reason if the ledger's rules are too old for a record.

    Returns "" for any other refusal. The record is valid under the newest rules, so only an older
    version can refuse its shape.
    """
    if error.refusal not in _OF_SHAPE or isinstance(record, Raw):
        return ""
    data = record.encode(b"\x01" * record.nonce_bytes)
    refusals = {x: _refusal_under(x, data) for x in range(rules.FIRST, rules.NEWEST + 1)}
    if refusals[rules.NEWEST] is not None or error.refusal not in refusals.values():
        return ""
    needed = min(version for version, refusal in refusals.items() if refusal is None)
    error.advice = UPGRADE_ADVICE
    return f"This needs rules version {needed}, but the ledger uses an older one."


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


def _refusal_under(version: int, data: bytes) -> Code | None:
    """Returns the code with which a rules version refuses an encoded record's shape, if it does."""
    try:
        return Code.UNKNOWN_KIND if isinstance(decode(data, version), Raw) else None
    except RecordError as error:
        return error.code


def _required_funds(record: Record | Raw) -> tuple[int | None, AccountId | None]:
    """Returns the amount that a record requires and the account that it debits."""
    needed = next(filter(None, (getattr(record, name, None) for name in _AMOUNTS)), None)
    account = next(filter(None, (getattr(record, name, None) for name in _ACCOUNTS)), None)
    return needed, None if account is None else AccountId(account)
