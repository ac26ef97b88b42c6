"""Repeats the revocations that a restore of the database has undone, from an audit log's export.

It only takes access away, so an altered export cannot grant any. All of it blocks.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from tallystick import InvalidArgument
from tallystick_gateway.api_keys import ApiKey, ApiKeys
from tallystick_gateway.errors import NotFound
from tallystick_gateway.hub.acceptance import pause_provider
from tallystick_gateway.store import audit_log, customers, key_changes, sign_ups
from tallystick_gateway.store.admin_tokens import AdminTokens
from tallystick_gateway.store.audit_log import Entry
from tallystick_gateway.store.codes import RedemptionCodes
from tallystick_gateway.store.customers import CLOSED, CLOSING, PAUSED
from tallystick_gateway.store.logins import Login, Logins, Role
from tallystick_gateway.store.payments import Payments
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.top_up import refunds


def _key(keys: ApiKeys, entry: Entry) -> ApiKey:
    """Finds the key by its tag, because its name may have been used again."""
    for key, _ in keys.find(account=entry.text("account"), tag=entry.text("tag")):
        if key.made_at <= entry.time:
            return key
    raise NotFound(entry.subject)


def _rotate(keys: ApiKeys, entry: Entry) -> None:
    if not (key := _key(keys, entry)).hash.startswith(entry.text("fingerprint")):
        raise NotFound(entry.subject)
    keys.rotate(key.name)


def _remove_provider(keys: ApiKeys, entry: Entry) -> None:
    store = ProviderStore(keys.database)
    files = [x.file for x in store.all() if x.file.account == entry.text("account")]
    store.remove(files[0].name if files else "", *files)


def _pause_provider(keys: ApiKeys, entry: Entry) -> None:
    joined = ProviderStore(keys.database).all()
    names = [x.file.name for x in joined if x.file.account == entry.text("account")]
    pause_provider(keys.database, names[0] if names else "", is_paused=True)


def _stop_customer(keys: ApiKeys, entry: Entry) -> None:
    customer, state = (
        customers.get(keys.database, entry.text("account")),
        entry.action.split(".")[1],
    )
    if customer.state in {state, CLOSED} or (customer.state, state) == (CLOSING, PAUSED):
        raise NotFound(entry.subject)
    key_changes.set_customer_state(keys.database, customer, state)


def _end_logins(keys: ApiKeys, entry: Entry) -> None:
    login = Login(Role(entry.subject), entry.text("of"), entry.text("person"))
    if not Logins(keys.database).end_all(login, until=entry.time):
        raise NotFound(entry.subject)


def _narrow_sign_up(keys: ApiKeys, entry: Entry) -> None:
    old = sign_ups.allowed(keys.database)
    if (new := [each for each in old if each in entry.details["allowed"]]) == old:
        raise NotFound(entry.subject)
    sign_ups.allow(keys.database, new)


def _cancel(keys: ApiKeys, entry: Entry) -> None:
    Payments(keys.database).cancel_again(entry.text("source"), entry.subject)


def _refund(keys: ApiKeys, entry: Entry) -> None:
    amounts = int(entry.text("refunded")), int(entry.text("disputed"))
    refunds.record(keys.database, entry.subject, *amounts, is_full=bool(entry.details["is_full"]))


# Each raises NotFound if there is nothing to do.
_REPEATS: Final[dict[str, Callable[[ApiKeys, Entry], object]]] = {
    "key.revoked": lambda keys, x: keys.revoke(_key(keys, x).name),
    "key.rotated": _rotate,
    **{f"customer.{state}": _stop_customer for state in (PAUSED, CLOSING, CLOSED)},
    "codes.revoked": lambda keys, x: RedemptionCodes(keys.database).revoke(x.subject),
    **dict.fromkeys(
        ("sign_up.revoked", "sign_up.completed"),
        lambda k, x: sign_ups.revoke(k.database, x.subject),
    ),
    "sign_up.changed": _narrow_sign_up,
    "token.revoked": lambda k, x: AdminTokens(k.database).revoke(x.subject, x.text("fingerprint")),
    "provider.removed": _remove_provider,
    "provider.paused": _pause_provider,
    "logins.ended": _end_logins,
    "payment.cancelled": _cancel,
    "payment.refunded": _refund,
}
# An action, and the earlier ones on the same account that it undoes.
_UNDOES: Final = {
    "sign_up.changed": ["sign_up.changed"],
    "provider.added": ["provider.removed"],
    "provider.resumed": ["provider.paused"],
    "customer.resumed": ["customer.paused", "customer.closed"],
}


def repeat(keys: ApiKeys, exported: Sequence[Entry]) -> tuple[list[Entry], list[Entry]]:
    """Repeats, in one transaction, those revocations that the database's own log does not have.
    Returns them, and the other entries that it does not have.

    Raises:
        InvalidArgument: An entry is malformed. Nothing was changed.
    """
    database, repeated = keys.database, list[Entry]()
    known = {each.id for each in audit_log.entries(database)}
    lost = [*{each.id: each for each in exported if each.id not in known}.values()]
    undone = {
        (action, str(x.details.get("account"))): index
        for index, x in enumerate(lost)
        for action in _UNDOES.get(x.action, ())
    }
    with database.change(is_bulk=True):
        for index, entry in enumerate(lost):
            is_undone = undone.get((entry.action, str(entry.details.get("account"))), -1) > index
            marker = "revocation.repeated", entry.subject, entry.id
            if entry.action not in _REPEATS or is_undone or audit_log.has(database, *marker):
                continue
            try:
                with suppress(NotFound):
                    _REPEATS[entry.action](keys, entry)
                    audit_log.notify(database, *marker, repeats=entry.action, by=entry.actor)
                    repeated.append(entry)
            except (KeyError, TypeError, ValueError) as error:
                raise InvalidArgument(f"Entry {entry.number} is malformed: {error}") from error
    return repeated, [each for each in lost if each.action not in _REPEATS]
