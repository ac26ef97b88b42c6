"""Repeats the revocations and restrictions that a restore of the database has undone, from an
audit log's export.

It only takes access away, so an altered export cannot grant any. All of it blocks.
"""

import json
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from tallystick import InvalidArgument
from tallystick_gateway.api_keys import ApiKey, ApiKeys, Restrictions
from tallystick_gateway.customers import removal
from tallystick_gateway.customers.budgets import WINDOWS
from tallystick_gateway.hub.acceptance import pause_provider
from tallystick_gateway.problems.errors import NotFound
from tallystick_gateway.store import (
    audit_log,
    customers,
    key_changes,
    key_rows,
    members,
    people,
    sign_ups,
    terms,
)
from tallystick_gateway.store.admin_tokens import AdminTokens
from tallystick_gateway.store.audit_log import Entry
from tallystick_gateway.store.codes import RedemptionCodes
from tallystick_gateway.store.customers import CLOSED, CLOSING, PAUSED
from tallystick_gateway.store.logins import Login, Logins, Role
from tallystick_gateway.store.members import MAIN
from tallystick_gateway.store.payments import Payments
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.store.wanted import NEVER_KNOWN, PENDING, Logged, Wanted
from tallystick_gateway.top_up import refunds


def _key(keys: ApiKeys, entry: Entry) -> ApiKey:
    """Finds the key by its tag, because its name may have been used again."""
    for key, _ in keys.find(account=entry.text("account"), tag=entry.text("tag")):
        if key.made_at <= entry.time:
            return key
    raise NotFound(entry.subject)


def _revoke(keys: ApiKeys, entry: Entry) -> None:
    """The entry does not say whether the SPEND key ended. An unmanaged team may still use it."""
    key = _key(keys, entry)
    team = customers.find(keys.database, key.account)
    if team and team.is_managed:
        removal.revoke(keys, key.name)
    else:
        keys.revoke(key.name)


def _rotate(keys: ApiKeys, entry: Entry) -> None:
    if not (key := _key(keys, entry)).hash.startswith(entry.text("fingerprint")):
        raise NotFound(entry.subject)
    keys.rotate(key.name)


def _unlink(keys: ApiKeys, entry: Entry) -> None:
    member_id = _key(keys, entry).member_id
    bound = people.bindings(keys.database, member_id=member_id)
    if not bound or any(each.logged_in_at > entry.time for each in bound):
        raise NotFound(entry.subject)
    with keys.database.change() as change:
        people.unbind(change, member_id)


def _narrow_key(keys: ApiKeys, entry: Entry) -> None:
    """Allows only what both the restored terms and the changed terms allow."""
    key, after = _key(keys, entry), entry.details["after"]
    (old,) = key_rows.select(keys.database, id=key.id)
    if key.member == MAIN:
        layers = [old.customer.terms]
    else:
        layers = [old.member.terms, old.member.lead_terms] if key.member else [old.stored.terms]
    restored = terms.combine(*layers, old.stored.kept_terms)
    changed = terms.given(Restrictions(**terms.without(after, ("acts_for", "discount"))))
    both = terms.combine(restored, changed)
    narrower = {name: both[name] for name in changed if both[name] != restored[name]}
    stops_acting = key.acts_for and after.get("acts_for", key.acts_for) != key.acts_for
    if not (narrower or stops_acting):
        raise NotFound(entry.subject)
    if narrower:
        keys.set_terms(key.name, narrower)
    if stops_acting:
        key_changes.set_acts_for(keys.database, key, "")


def _with_lost_budget(wanted: Wanted, entry: Entry) -> Wanted:
    """Asks for amounts that count as outdated, so that a plan sends them only if they are lower."""
    amounts = {period: entry.text(period) for period in WINDOWS if period in entry.details}
    if not all(re.fullmatch(r"none|[0-9]{1,39}(\.[0-9]{1,39})?", x) for x in amounts.values()):
        raise ValueError("invalid amount")
    logged = {period: Logged([text], NEVER_KNOWN, PENDING) for period, text in amounts.items()}
    return replace(wanted, logged={**wanted.logged, **logged}, is_pending=True)


def _lower_budget(keys: ApiKeys, entry: Entry) -> None:
    named = key_rows.select(keys.database, account=entry.text("account"), name=entry.subject)
    found = [each.member for each in named if each.key.is_members_own or not each.key.revoked_at]
    if not found:
        raise NotFound(entry.subject)
    with keys.database.change() as change:
        members.save(change, [found[-1].with_wanted(_with_lost_budget(found[-1].wanted, entry))])


def _lower_limit(keys: ApiKeys, entry: Entry) -> None:
    team = customers.get(keys.database, entry.text("account"))
    wanted = _with_lost_budget(team.wanted, entry)
    customers.update(keys.database, team, "", wanted_json=wanted.encode())


def _lower_default(keys: ApiKeys, entry: Entry) -> None:
    team = customers.get(keys.database, entry.text("account"))
    old = json.loads(team.default_budget or "{}")
    lost = json.loads(entry.details.get("default_budget") or "{}")
    amounts = {period: max(0, int(lost[period])) for period in WINDOWS if period in lost}
    new = old | {period: min(x, old.get(period, x)) for period, x in amounts.items()}
    if new == old:
        raise NotFound(entry.subject)
    customers.update(keys.database, team, "changed", default_budget=json.dumps(new))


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
    refunded, disputed = (int(entry.details[name]) for name in ("refunded", "disputed"))
    report = refunds.Report(
        entry.subject, refunded, bool(entry.details["is_full"]), disputed=disputed
    )
    # The ledger still has the debit, so no step is due.
    refunds.record(keys.database, report, adds_step=False)


# Each raises NotFound if there is nothing to do.
_REPEATS: Final[dict[str, Callable[[ApiKeys, Entry], object]]] = {
    "key.revoked": _revoke,
    "key.rotated": _rotate,
    "key.unlinked": _unlink,
    "key.changed": _narrow_key,
    "key.budget_set": _lower_budget,
    "customer.limited": _lower_limit,
    "customer.changed": _lower_default,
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
# These can also widen access, which is left to the seller.
_CHANGES: Final = {"key.changed", "customer.changed"}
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
    final = _without_superseded(lost)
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
                    _REPEATS[entry.action](keys, final.get(entry.id, entry))
                    audit_log.notify(database, *marker, repeats=entry.action, by=entry.actor)
                    repeated.append(entry)
            except (AttributeError, KeyError, TypeError, ValueError) as error:
                raise InvalidArgument(f"Entry {entry.number} is malformed: {error}") from error
    done = {each.id for each in repeated}
    is_left = {x.id: x.action not in _REPEATS or x.action in _CHANGES for x in lost}
    return repeated, [each for each in lost if is_left[each.id] and each.id not in done]


def _without_superseded(lost: Sequence[Entry]) -> dict[str, Entry]:
    """Returns the changes by ID, each without the fields that a later entry has changed again."""
    later, final = set[tuple[str, ...]](), {}
    for entry in (each for each in reversed(lost) if each.action in _CHANGES):
        is_of_key = entry.action == "key.changed"
        fields = entry.details.get("after") if is_of_key else entry.details
        if isinstance(fields, dict):
            # The seller's restrictions replace a lead's, but a lead's do not replace the seller's.
            layer = "lead" if is_of_key and entry.actor.startswith("customer:") else "seller"
            subject = str(entry.details.get("account")), str(entry.details.get("tag")), layer
            own = {x: y for x, y in fields.items() if (*subject, x) not in later or x == "account"}
            later.update((*subject[:2], x, name) for x in (layer, "lead") for name in fields)
            details = entry.details | {"after": own} if is_of_key else own
            final[entry.id] = entry.model_copy(update={"details": details})
    return final
