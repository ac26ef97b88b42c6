"""Gives every API key a member, and moves terms to where they were set.

Schema 5 has each key's combined terms. Those of a main key become its customer's. A member keeps
the terms that differ from those, and any other key keeps all of its own. Where combining these
layers could give a key anything else than it had, `kept_terms` has the old value. So no key gains
or loses a power, and nothing changes on the ledger.

A revoked key has missed the later changes to its team's terms. So it keeps nothing that it may have
inherited, and follows the team's current terms if it is created again.
"""

import hashlib
import json
from collections import ChainMap, defaultdict
from dataclasses import dataclass, field
from typing import Any, Final

from tallystick import SigningKey
from tallystick_gateway.store.migrations.migration import Migration

_Row = dict[str, Any]
_MAIN: Final = "*"
_LISTS: Final = ("models", "providers", "regions")
_TERMS: Final = (*_LISTS, "expires_at", "rate_limit", "max_price", "discount")
_SET_BY_LEADS: Final = {"models", "expires_at"}
_TABLES: Final = """
DROP TABLE api_keys;
DROP TABLE members;
DROP TABLE customers;
CREATE TABLE customers (
    account TEXT NOT NULL PRIMARY KEY, principal TEXT NOT NULL, name TEXT NOT NULL,
    display_name TEXT NOT NULL DEFAULT '', contact TEXT NOT NULL DEFAULT '',
    state TEXT NOT NULL DEFAULT '', team_key TEXT NOT NULL DEFAULT '',
    default_budget TEXT NOT NULL DEFAULT '', takeover TEXT NOT NULL DEFAULT '',
    is_managed INTEGER NOT NULL DEFAULT '0', zone TEXT NOT NULL DEFAULT 'UTC', terms JSON NOT NULL,
    mac {bytes});
CREATE INDEX ix_customers_name ON customers (name);
CREATE TABLE members (
    id TEXT NOT NULL PRIMARY KEY, account TEXT NOT NULL, principal TEXT NOT NULL,
    identity TEXT NOT NULL, label TEXT NOT NULL, spend_key TEXT NOT NULL, first_key TEXT NOT NULL,
    mandate TEXT NOT NULL, mandates JSON NOT NULL, terms JSON NOT NULL, lead_terms JSON NOT NULL,
    anchor_key TEXT NOT NULL, joined_at BIGINT NOT NULL, sealed {bytes} NOT NULL, mac {bytes});
CREATE INDEX ix_members_account ON members (account, identity);
CREATE INDEX ix_members_spend_key ON members (spend_key, account);
CREATE TABLE api_keys (
    id TEXT NOT NULL PRIMARY KEY, hash TEXT NOT NULL, name TEXT NOT NULL, account TEXT NOT NULL,
    member_id TEXT NOT NULL, tag TEXT NOT NULL, parent TEXT NOT NULL, label TEXT NOT NULL,
    made_by TEXT NOT NULL, acts_for TEXT NOT NULL, is_lead BOOLEAN NOT NULL, terms JSON NOT NULL,
    kept_terms JSON NOT NULL, made_at BIGINT NOT NULL, revoked_at BIGINT NOT NULL,
    position BIGINT NOT NULL, revision BIGINT NOT NULL, mac {bytes}, UNIQUE (hash));
CREATE INDEX ix_api_keys_parent ON api_keys (parent);
CREATE INDEX ix_api_keys_account ON api_keys (account);
CREATE INDEX ix_api_keys_member_id ON api_keys (member_id);
CREATE INDEX ix_api_keys_tag ON api_keys (tag);
CREATE INDEX ix_api_keys_name ON api_keys (name);
CREATE INDEX ix_api_keys_revision ON api_keys (revision);
CREATE TABLE customer_leases (
    account TEXT NOT NULL PRIMARY KEY, holder TEXT NOT NULL, expires_at BIGINT NOT NULL)
"""


@dataclass(slots=True)
class _History:
    """What the audit log says about the API keys with one tag.

    Attributes:
        former_terms: The values that each change has replaced, by the number of its entry.
        revocation: The number of the entry of the last revocation.
    """

    made_at: int = 0
    made_by: str = ""
    set_by_leads: set[str] = field(default_factory=set)
    former_terms: dict[int, _Row] = field(default_factory=dict)
    revocation: int = 0

    def replaced_since(self, number: int) -> _Row:
        """Returns the terms that have changed since an entry, with their values at that entry."""
        later = [terms for changed, terms in self.former_terms.items() if changed > number]
        return dict(ChainMap(*later))


def migrate(migration: Migration) -> None:
    customers = {row["account"]: row | {"terms": {}} for row in migration.rows("customers")}
    keys = sorted(_decrypted(migration, "api_keys"), key=lambda row: row["position"])
    history = _read_history(migration.rows("audit_log"))
    for key in keys:
        if key["account"] not in customers:
            new = {name: key[name] for name in ("account", "principal", "name")}
            state = "paused" if key["is_paused"] else ""
            customers[key["account"]] = new | {"state": state, "terms": {}}
        if key["member"] == _MAIN and not key["parent"]:
            customers[key["account"]]["terms"] = {name: key[name] for name in _TERMS if key[name]}
    named = _named_members(_decrypted(migration, "members"), keys, customers, history)
    members = _assign_members(named, keys)
    converted = [
        _convert_key(key, members[key["member_id"]], customers[key["account"]], history[key["tag"]])
        for key in keys
    ]
    migration.run(_TABLES)
    migration.put("customers", customers.values())
    migration.put("api_keys", converted)
    sealed = [row | {"sealed": migration.encrypt(row["seed"], row)} for row in members.values()]
    migration.put("members", sealed)


def _decrypted(migration: Migration, table: str) -> list[_Row]:
    rows = [row | {"seed": migration.decrypt(row)} for row in migration.rows(table)]
    return [row for row in rows if row["seed"] is not None]


def _read_history(entries: list[_Row]) -> dict[str, _History]:
    """A customer's login is recorded as `customer:KEY`, or as `customer:KEY:PERSON`."""
    found: dict[str, _History] = defaultdict(_History)
    tags: dict[str, str] = {}  # by the names that keys had at the time
    for entry in sorted(entries, key=lambda row: row["number"]):
        if entry["action"] not in {"key.created", "key.rotated", "key.changed", "key.revoked"}:
            continue
        details = json.loads(entry["details"])
        tag = tags[entry["subject"]] = details["tag"]
        role, _, login = entry["actor"].partition(":")
        lead = tags.get(login.partition(":")[0], "") if role == "customer" else ""
        found[tag].former_terms[entry["number"]] = details.get("before", {})
        if entry["action"] == "key.created":
            set_by_leads = {*_SET_BY_LEADS} if lead else set()
            found[tag] = _History(entry["time"], lead, set_by_leads, found[tag].former_terms)
        elif entry["action"] == "key.rotated":
            found[tag].made_by = found[tag].made_by if lead == tag else lead
        elif entry["action"] == "key.revoked":
            found[tag].revocation = entry["number"]
        elif lead:
            found[tag].set_by_leads |= _SET_BY_LEADS.intersection(details["after"])
        else:
            found[tag].set_by_leads.difference_update(details["after"])
    return found


def _named_members(
    rows: list[_Row], keys: list[_Row], customers: dict[str, _Row], history: dict[str, _History]
) -> dict[tuple[str, str], _Row]:
    """Returns the members that have an identity, by account and identity."""
    found = {}
    for row in (each for each in rows if each["account"] in customers):
        new = _new_member(row["tag"], customers[row["account"]], row["seed"])
        found[row["account"], row["identity"]] = new | {
            "identity": row["identity"],
            "first_key": row["first_key"],
            "joined_at": history[row["tag"]].made_at,  # another key may have replaced its key's row
        }
    newest = {(x["account"], x["member"]): x for x in keys if x["member"] and not x["parent"]}
    for (account, identity), key in newest.items():
        member = found.get((account, identity))
        if member is None or (not key["revoked_at"] and key["seed"] != member["seed"]):
            member = _new_member(key["tag"], key, b"" if key["revoked_at"] else key["seed"])
        inherited = dict(customers[account]["terms"])
        if key["revoked_at"] and (main := newest.get((account, _MAIN))):
            inherited |= history[main["tag"]].replaced_since(history[key["tag"]].revocation)
        own = {name: key[name] for name in _TERMS if key[name] and key[name] != inherited.get(name)}
        by_leads = history[key["tag"]].set_by_leads
        found[account, identity] = member | {
            "identity": identity,
            "label": key["label"],
            "joined_at": key["made_at"] or 1,
            "terms": {name: value for name, value in own.items() if name not in by_leads},
            "lead_terms": {name: value for name, value in own.items() if name in by_leads},
        }
    return found


def _assign_members(named: dict[tuple[str, str], _Row], keys: list[_Row]) -> dict[str, _Row]:
    """Sets each key's `member_id`, and returns all members by ID. A key without an identity belongs
    to the member that pays in the same way, or else to a new member.
    """
    members = {member["id"]: member for member in named.values()}
    by_payer = {_payer_of(member): member for member in named.values() if member["seed"]}
    by_family = dict(members)  # a revoked child has missed its parent's renewals and rotations
    for key in keys:
        family = key["parent"] or key["tag"]
        member = (
            named.get((key["account"], key["member"]))
            or by_family.get(family)
            or by_payer.get(_payer_of(key))
        )
        if member is None:
            member = _new_member(family, key, key["seed"])
            member |= {name: key[name] for name in ("mandate", "mandates")}
            member["joined_at"] = key["made_at"] or 1
            members[member["id"]] = by_payer[_payer_of(key)] = member
        by_family[family] = member
        key["member_id"] = member["id"]
        if not (key["member"] or key["revoked_at"]):  # `kept_terms` cannot undo a lead's terms
            member["terms"] |= member["lead_terms"]
            member["lead_terms"] = {}
    return members


def _payer_of(row: _Row) -> tuple[object, ...]:
    mandates = frozenset(map(tuple, row["mandates"]))
    return row["account"], row["principal"], row["seed"], row["mandate"], mandates


def _new_member(member_id: str, customer: _Row, seed: bytes) -> _Row:
    spend_key = SigningKey(seed).public_key.hex() if seed else ""
    return {
        "id": member_id,
        "account": customer["account"],
        "principal": customer["principal"],
        "identity": "",
        "label": "",
        "seed": seed,
        "spend_key": spend_key,
        "first_key": spend_key,
        "anchor_key": "",
        "mandate": "",
        "mandates": [],
        "terms": {},
        "lead_terms": {},
    }


def _convert_key(key: _Row, member: _Row, customer: _Row, history: _History) -> _Row:
    own = {}
    kept = {}
    for name in () if key["parent"] else _TERMS:
        value = key[name]
        above = [layer[name] for layer in (customer["terms"], member["terms"]) if name in layer]
        is_inherited = member["identity"] and (key["member"] or [value] == above[-1:])
        if value and not is_inherited:
            own[name] = value
        if not all(_is_within(name, value, bound) for bound in above):
            kept[name] = value
    return key | {
        "id": hashlib.sha256(f"{key['tag']} {key['name']}".encode()).hexdigest()[:32],
        "label": key["label"] if key["parent"] else "",
        "is_lead": bool(key["is_lead"]),
        "terms": own,
        "kept_terms": {} if key["revoked_at"] else kept,
        "made_by": history.made_by,
        "acts_for": "",
    }


def _is_within(name: str, value: Any, bound: Any) -> bool:  # noqa: ANN401 - any field of terms
    """Whether combining a value with that of a more general layer is sure to give that value."""
    if not value:
        return False
    if name in _LISTS:
        return {*value} <= {*bound}
    if name == "max_price":
        return bool(value == bound)
    return bool(name == "discount" or value <= bound)
