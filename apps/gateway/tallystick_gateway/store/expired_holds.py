"""The gateway's expired holds, which it keeps as entries of the audit log. All functions block."""

from typing import Final

from tallystick import AccountId, HoldId, MandateId
from tallystick_gateway.billing.expired_holds import ExpiredHold
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.database import Database

_EXPIRED: Final = "hold.expired"
# As text, because these numbers exceed what a webhook's receiver may read exactly.
_NUMBERS: Final = ("created_at_ns", "until_ns", "amount")


def add(database: Database, expired: ExpiredHold) -> None:
    """Stores an expired hold, unless it is already stored."""
    hold = expired.hold.hex()
    details = {"account": expired.payer.hex(), "payee": expired.payee.hex()}
    details |= {"signer": expired.key.hex(), "tag": expired.tag.hex()}
    details["mandate"] = expired.mandate.hex()
    details |= {name: str(getattr(expired, name)) for name in _NUMBERS}
    audit_log.notify(database, _EXPIRED, hold, hold, **details)


def added(database: Database, after: int) -> tuple[list[ExpiredHold], int]:
    """Returns the holds that were stored after an entry of the audit log, and its last number."""
    last = audit_log.last_number(database)
    entries = audit_log.between(database, _EXPIRED, after, last) if last != after else []
    return [*map(_decode, entries)], last


def _decode(entry: audit_log.Entry) -> ExpiredHold:
    names = "account", "payee", "signer", "tag", "mandate"
    payer, payee, key, tag, mandate = (bytes.fromhex(entry.details[name]) for name in names)
    created_at_ns, until_ns, amount = (int(entry.details[name]) for name in _NUMBERS)
    parties = AccountId(payer), AccountId(payee), key, tag
    hold = HoldId(bytes.fromhex(entry.subject))
    return ExpiredHold(hold, *parties, created_at_ns, until_ns, amount, MandateId(mandate))
