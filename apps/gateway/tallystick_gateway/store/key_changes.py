"""The steps from which changes to API keys are composed, each with its entry in the audit log.

Those that take a transaction commit together with the caller's other steps. All of them block.
"""

import hashlib
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

from tallystick.environment import MACHINE
from tallystick.texts.address_book import require_name
from tallystick_gateway.problems.errors import ConfigurationError, NameTaken
from tallystick_gateway.store import audit_log, customers, key_rows, members, terms
from tallystick_gateway.store.changes import reload_keys
from tallystick_gateway.store.customers import CLOSED, CLOSING, Customer
from tallystick_gateway.store.database import Database, WriteTransaction
from tallystick_gateway.store.key_rows import ApiKey, StoredKey
from tallystick_gateway.store.members import Member
from tallystick_gateway.store.schema import API_KEYS
from tallystick_gateway.store.terms import Terms

PREFIX: Final = "sk-tally-"
_SECRET_BYTES: Final = 32
_REVOKED: Final = "key.revoked"
_RECORDED: Final = ("spend_key", "parent", "label", "member", "is_lead", "acts_for")


def new_secret() -> str:
    return PREFIX + MACHINE.random_bytes(_SECRET_BYTES).hex()


def hash_of(secret: str) -> str:
    return hashlib.sha256(secret.encode("utf-8", "surrogatepass")).hexdigest()


def issue(change: WriteTransaction, keys: Sequence[StoredKey]) -> list[str]:
    """Stores API keys with new secrets, and returns the secrets."""
    secrets = [new_secret() for _ in keys]
    now_s = change.database.now_s()
    pairs = zip(keys, secrets, strict=True)
    insert(change, [replace(key, hash=hash_of(secret), made_at=now_s) for key, secret in pairs])
    return secrets


def insert(change: WriteTransaction, keys: Sequence[StoredKey]) -> None:
    database = change.database
    require_free(database, [key.name for key in keys])
    key_rows.insert(change, keys)
    rows = database.rows_in(API_KEYS, "id", [key.id for key in keys])
    for each in key_rows.load(database, key_rows.by_age(rows)):
        customers.require_open(each.customer)
        details = {name: getattr(each.key, name) for name in _RECORDED} | terms.terms_of(each.key)
        record(change, "key.created", each.key, **terms.without_defaults(details))


def update(change: WriteTransaction, key: ApiKey, /, **values: object) -> None:
    rows = change.database.rows(API_KEYS, id=key.id)
    change.database.put(change, API_KEYS, rows, revision=change.revision, **values)


def set_acts_for(database: Database, key: ApiKey, source: str) -> None:
    with database.change() as change:
        update(change, key, acts_for=source)
        record_terms(change, key, {"acts_for": source})


def revoke_all(
    change: WriteTransaction, keys: Sequence[ApiKey], *, is_closing: bool = False
) -> None:
    """Revokes API keys with their children, and removes the members that have no other key.

    If their customer `is_closing`, each key gets an entry that `closed_customer` can find.
    """
    now_s = change.database.now_s()
    parents = {key.tag for key in keys if not key.revoked_at}
    for key in keys:
        if not key.revoked_at and (is_closing or key.parent not in parents):
            update(change, key, revoked_at=now_s)
            revoke_children(change, key)
            details = {"before": {"revoked_at": 0}, "after": {"revoked_at": now_s}}
            once, whose = key.id if is_closing else "", {"account": key.account, "tag": key.tag}
            audit_log.record_once(change, _REVOKED, key.name, once, **whose, **details)
    update_member_states(change, {key.member_id for key in keys})


def update_member_states(change: WriteTransaction, ids: Collection[str]) -> None:
    """Removes those of these members that have no unrevoked API key, and admits the others."""
    database = change.database
    rows = database.rows_in(API_KEYS, "member_id", ids)
    with_keys, now_s = {row["member_id"] for row in rows if not row["revoked_at"]}, database.now_s()
    members.save(
        change,
        [
            replace(each, joined_at=each.joined_at or now_s, removed_at=0 if has_key else now_s)
            for each in members.find_all(database, ids).values()
            if (has_key := each.id in with_keys) != each.is_active
        ],
    )


def retire_spend_key(change: WriteTransaction, member_id: str) -> None:
    """Asks for the end of a removed member's SPEND key, unless another member pays with it."""
    member = members.find(change.database, member_id)
    if member and member.seed and not members.is_in_use(change.database, member.spend_key):
        members.save(change, [replace(member, is_retiring=True)])


def revoke_children(change: WriteTransaction, key: ApiKey) -> None:
    database = change.database
    rows = database.rows(API_KEYS, parent=key.tag, revoked_at=0)
    database.put(change, API_KEYS, rows, revision=change.revision, revoked_at=database.now_s())


def set_customer_state(database: Database, customer: Customer, state: str) -> Customer:
    """Changes a customer's state, and pauses, resumes or revokes its API keys to match."""
    account = customer.account
    with database.change(is_bulk=True) as change:
        known = customers.find(database, account) or customer
        if known.state == state or (known.state, state) == (CLOSED, CLOSING):
            return known
        if state in {CLOSING, CLOSED}:
            keys = [each.key for each in key_rows.select(database, account=account)]
            revoke_all(change, keys, is_closing=True)
        elif known.is_managed:
            customers.require_open(known)
        reload_keys(change, account=account)
        return customers.save(database, change, known, state or "resumed", state=state)


def closed_customer(database: Database, hashed: str) -> Customer | None:
    """Returns the closed customer whose API key has this hash, if it was valid until then."""
    for each in key_rows.select(database, hash=hashed):
        key = each.key
        was_valid = not 0 < key.expires_at <= key.revoked_at
        if (
            was_valid
            and not each.customer.is_open
            and audit_log.has(database, _REVOKED, key.name, key.id)
        ):
            return each.customer
    return None


def set_customer_terms(change: WriteTransaction, customer: Customer, given: Terms) -> None:
    customers.save(change.database, change, customer, "", terms={**customer.terms, **given})
    end_kept_terms(change, given, account=customer.account)


def set_member_terms(change: WriteTransaction, member: Member, given: Terms) -> None:
    members.save(change, [member.with_sellers_terms(given)])
    end_kept_terms(change, given, member_id=member.id)


def end_kept_terms(change: WriteTransaction, given: Terms, **equal: Any) -> None:  # noqa: ANN401
    """Makes the matching keys follow the fields that the seller has just set."""
    rows = [
        {**row, "kept_terms": terms.without(row["kept_terms"], given)}
        for row in change.database.rows(API_KEYS, **equal)
    ]
    change.database.put(change, API_KEYS, rows, revision=change.revision)


def require_own_terms(key: ApiKey) -> None:
    if key.parent:
        raise ConfigurationError(
            f"{key.name} is a child key, which has its parent's restrictions and discount.",
            advice="Change the parent.",
        )


def require_free(database: Database, names: Iterable[str]) -> None:
    """Checks that these names are valid and different, and that no unrevoked key has one."""
    wanted = [*map(require_name, names)]
    rows = database.rows_in(API_KEYS, "name", wanted)
    taken = {row["name"] for row in rows if not row["revoked_at"]}
    for name in wanted:
        if name in taken:
            raise name_taken_error(name)
        taken.add(name)


def name_taken_error(name: str) -> NameTaken:
    return NameTaken(
        f"API key {name} already exists.",
        advice=f"To replace its secret, run `tallystick gateway rotate {name}`.",
    )


def record_terms(change: WriteTransaction, old: ApiKey, given: Terms) -> None:
    if after := {name: value for name, value in given.items() if value != getattr(old, name)}:
        before = {name: getattr(old, name) for name in after}
        record(change, "key.changed", old, before=before, after=after)


def record(change: WriteTransaction, action: str, key: ApiKey, /, **details: object) -> None:
    audit_log.record(change, action, key.name, account=key.account, tag=key.tag, **details)
