"""Schema version 7: rows store what the ledger should have, and whether a member was removed.

The audit log has the amounts, but not the ledger's positions. So each amount counts as confirmed at
the end of the last restore epoch that was handled: any later restore discards it. Every member is
marked as unfinished, so that the gateway soon replaces these guesses with the ledger's values.
"""

import json
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any, Final

from tallystick_gateway.store.migrations.migration import Migration

_Row = dict[str, Any]
_COLUMNS: Final = """
ALTER TABLE gateway_state ADD restored_at_ns BIGINT NOT NULL DEFAULT '0';
ALTER TABLE known_mandates ADD has_expired INTEGER NOT NULL DEFAULT '0';
ALTER TABLE customers ADD wanted_json TEXT NOT NULL DEFAULT '';
ALTER TABLE customers ADD is_unfinished INTEGER NOT NULL DEFAULT '0';
CREATE INDEX ix_customers_is_unfinished ON customers (is_unfinished);
ALTER TABLE members ADD removed_at BIGINT NOT NULL DEFAULT '0';
ALTER TABLE members ADD added_by TEXT NOT NULL DEFAULT '';
ALTER TABLE members ADD is_retiring INTEGER NOT NULL DEFAULT '0';
ALTER TABLE members ADD wanted_json TEXT NOT NULL DEFAULT '';
ALTER TABLE members ADD is_unfinished INTEGER NOT NULL DEFAULT '0';
CREATE INDEX ix_members_is_unfinished ON members (is_unfinished)
"""
_PERIODS: Final = ("daily", "monthly", "total")
_KEPT_AMOUNTS: Final = 9
_LATEST: Final = 2**64 - 1
# Values of `restored_at`: the database's present state, an unknown budget, and an earlier state.
_CURRENT, _NEVER_KNOWN, _OUTDATED = 0, -1, -2


@dataclass(slots=True)
class _History:
    """What the log says about a customer or a member. Entries are given by number."""

    amounts: dict[str, list[tuple[int, str]]] = field(default_factory=lambda: defaultdict(list))
    created: int = 0
    added_by: str = ""
    next_sequence: int = _LATEST
    owner_key: str = ""


class _Log:
    def __init__(self, entries: list[_Row], keys: list[_Row]) -> None:
        self.customers = defaultdict[str, _History](_History)
        self.members = defaultdict[str, _History](_History)
        self.epoch = self._handled = self._restored = 0
        self._member_ids = {row["tag"]: row["member_id"] for row in keys}
        self._tags: dict[str, str] = {}  # by the names that keys had at the time
        self._old_names = {row["name"]: row["tag"] for row in keys}
        entries.sort(key=lambda row: row["number"])
        for entry in entries:
            self._add(entry, json.loads(entry["details"]))
        numbers = {0, *(each["number"] for each in entries)}
        # The entries before a missing one may have been superseded, as by a restore.
        self._doubtful_until = max(
            [self._restored, *(x - 1 for x in numbers if x and x - 1 not in numbers)]
        )

    @property
    def is_restore_unhandled(self) -> bool:
        return self._restored > self._handled

    def restored_at(self, number: int) -> int:
        return _CURRENT if number > self._doubtful_until else _OUTDATED

    def cursor(self, next_sequence: int = _LATEST) -> str:
        return f"{next_sequence}-{self.epoch}-0-0-0-any"

    def _add(self, entry: _Row, details: _Row) -> None:
        action, number, name = entry["action"], entry["number"], entry["subject"]
        if action == "restore.handled":
            self.epoch, self._handled = int(details.get("repeat_from") or name), number
        elif action == "database.restored":
            self._restored = number
        elif action == "key.created":
            role, _, login = entry["actor"].partition(":")
            lead = self._tags.get(login.partition(":")[0], "") if role == "customer" else ""
            tag = self._tags[name] = details.get("tag", "")
            if self._member_ids.get(tag) == tag:
                self.members[tag].created, self.members[tag].added_by = number, lead
        elif action == "key.budget_set":
            tag = self._tags.get(name) or self._old_names.get(name, "")
            _add_amounts(self.members[self._member_ids.get(tag, "")], number, details)
        elif action.startswith("customer.") and "account" in details:
            self._add_to_customer(action, number, details)

    def _add_to_customer(self, action: str, number: int, details: _Row) -> None:
        if action == "customer.account_replaced":
            self.customers[details["account"]] = self.customers[details["lost_account"]]
        history = self.customers[details["account"]]
        if action in {"customer.created", "customer.account_replaced"}:
            history.created = number
            history.next_sequence = int(details.get("sequence") or _LATEST - 1) + 1
        elif action == "customer.limited":
            _add_amounts(history, number, details)
        elif action == "customer.taken_over":
            history.owner_key = details.get("owner_key", "")
        elif action == "customer.rekeyed" and history.next_sequence == _LATEST:
            history.created = 0  # a lost rotation must not look like a lost account


def migrate(migration: Migration) -> None:
    keys, members = migration.rows("api_keys"), migration.rows("members")
    teams, log = migration.rows("customers"), _Log(migration.rows("audit_log"), keys)
    migration.run(_COLUMNS)
    managed = {row["account"] for row in teams if row["is_managed"]}
    revocations = defaultdict[str, list[int]](list)
    for key in keys:
        revocations[key["member_id"]].append(key["revoked_at"])
    migration.put("customers", (_customer(row, log) for row in teams))
    migration.put(
        "members",
        (
            _member(row, log, revocations[row["id"]], is_managed=row["account"] in managed)
            for row in members
        ),
    )
    checks = {"customers": log.epoch, "database": _OUTDATED * log.is_restore_unhandled}
    migration.put("restore_checks", ({"subject": x, "epoch": y} for x, y in checks.items() if y))


def _customer(row: _Row, log: _Log) -> _Row:
    history = log.customers[row["account"]]
    may_be_lost = history.created and log.restored_at(history.created) == _CURRENT
    is_exact = history.next_sequence != _LATEST
    wanted = {
        "cursor": log.cursor(history.next_sequence if may_be_lost or is_exact else 1),
        "logged": _logged(history, log),
        "owner_key": history.owner_key,
    }
    return row | {"wanted_json": json.dumps(wanted), "is_unfinished": row["state"] == "closing"}


def _member(row: _Row, log: _Log, revocations: list[int], *, is_managed: bool) -> _Row:
    """A managed member's budget is known from its creation on. Other teams sign their own."""
    history = log.members[row["id"]]
    removed_at = max(revocations, default=row["joined_at"]) if all(revocations) else 0
    numbers = [number for changes in history.amounts.values() for number, _ in changes[-1:]]
    is_logged = is_managed and row["identity"]
    if is_logged and history.created:
        numbers = numbers or [history.created]
    wanted = {
        "cursor": log.cursor(),
        "restored_at": log.restored_at(min(numbers)) if numbers and is_logged else _NEVER_KNOWN,
        "is_pending": True,
        # Only an anchor proves that the SPEND key was ended. Its owner may still use any other.
        "is_retired": bool(removed_at and row["anchor_key"] and not is_managed),
        "logged": _logged(history, log),
    }
    return row | {
        "joined_at": row["joined_at"] or int(bool(revocations)),
        "removed_at": removed_at,
        "added_by": history.added_by,
        "wanted_json": json.dumps(wanted),
        "is_unfinished": 1,
    }


def _add_amounts(history: _History, number: int, details: _Row) -> None:
    for period in (each for each in _PERIODS if each in details):
        history.amounts[period].append((number, details[period]))


def _logged(history: _History, log: _Log) -> _Row:
    return {
        period: [
            [amount for _, amount in changes[-_KEPT_AMOUNTS:]],
            log.restored_at(changes[-1][0]),
            log.cursor(),
        ]
        for period, changes in history.amounts.items()
    }
