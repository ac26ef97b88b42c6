"""Moves the JSON documents of schema 5, which only their names told apart, into tables."""

from base64 import b64decode
from collections import defaultdict
from typing import Any, Final

from tallystick_gateway.store.migrations.migration import Migration

_TABLES: Final = """
CREATE TABLE custody_seed (
    name TEXT NOT NULL PRIMARY KEY, sealed {bytes} NOT NULL, next_index BIGINT NOT NULL,
    is_exported BOOLEAN NOT NULL, is_replacing BOOLEAN NOT NULL, mac {bytes});
CREATE TABLE replica_files (name TEXT NOT NULL PRIMARY KEY, sealed {bytes} NOT NULL, mac {bytes});
CREATE TABLE sign_up_kinds (kind TEXT NOT NULL PRIMARY KEY, mac {bytes});
CREATE TABLE stripe_refunds (
    intent TEXT NOT NULL PRIMARY KEY, refunded TEXT NOT NULL, disputed TEXT NOT NULL,
    reviewed TEXT NOT NULL, is_full BOOLEAN NOT NULL, mac {bytes});
CREATE TABLE restore_checks (subject TEXT NOT NULL PRIMARY KEY, epoch BIGINT NOT NULL, mac {bytes});
CREATE TABLE known_mandates (
    mandate TEXT NOT NULL PRIMARY KEY, ledger_row TEXT NOT NULL DEFAULT '',
    successor TEXT NOT NULL DEFAULT '', inferred_from TEXT NOT NULL DEFAULT '', mac {bytes});
CREATE TABLE published_cards (
    account TEXT NOT NULL PRIMARY KEY, cards JSON NOT NULL, pending TEXT NOT NULL, mac {bytes});
CREATE TABLE commission_progress (
    account TEXT NOT NULL PRIMARY KEY, epoch BIGINT NOT NULL, positions JSON NOT NULL,
    cursors JSON NOT NULL, mac {bytes});
CREATE TABLE signed_links (
    account TEXT NOT NULL PRIMARY KEY, signed_at_ns BIGINT NOT NULL, mac {bytes});
CREATE TABLE lost_calls (
    timestamp_ns BIGINT NOT NULL PRIMARY KEY, receipt BIGINT NOT NULL, hold TEXT NOT NULL,
    provider TEXT NOT NULL, customer TEXT NOT NULL, customer_account TEXT NOT NULL,
    key TEXT NOT NULL, model TEXT NOT NULL, usage JSON NOT NULL, amount TEXT NOT NULL, mac {bytes});
ALTER TABLE codes ADD was_credited INTEGER NOT NULL DEFAULT '0';
ALTER TABLE withdrawals ADD created_at_ns BIGINT NOT NULL DEFAULT '0';
ALTER TABLE withdrawals ADD sequence BIGINT NOT NULL DEFAULT '0';
ALTER TABLE withdrawals ADD epoch BIGINT NOT NULL DEFAULT '0';
ALTER TABLE withdrawals ADD may_be_lost INTEGER NOT NULL DEFAULT '0';
ALTER TABLE withdrawals ADD repeated_amount TEXT NOT NULL DEFAULT '0';
ALTER TABLE withdrawals ADD shortfall TEXT NOT NULL DEFAULT '0'
"""
_LOST_CALL_FIELDS: Final = (
    "timestamp_ns receipt hold provider customer customer_account key model usage amount"
)
_Documents = dict[str, Any]  # by name


def migrate(migration: Migration) -> None:
    migration.run(_TABLES)
    documents = migration.documents("")
    _move_settings(migration, documents)
    _move_top_ups(migration, documents)
    _move_debits(migration, documents)
    _move_mandates(migration, documents)
    _move_provider_records(migration, documents)
    _move_lost_calls(migration, documents)
    migration.run("DROP TABLE documents")


def _move_settings(migration: Migration, documents: _Documents) -> None:
    def sealed(name: str, content: bytes) -> dict[str, object]:
        return {"name": name, "sealed": migration.encrypt(content, {"name": name})}

    files = documents.get("settings", {})
    migration.put("replica_files", [sealed(name, b64decode(files[name])) for name in files])
    migration.put("sign_up_kinds", [{"kind": each} for each in {*documents.get("sign-up", ())}])
    if custody := documents.get("custody"):
        row = sealed("custody", bytes.fromhex(custody["seed"])) | {
            "next_index": custody["next"],
            "is_exported": custody["is_exported"],
            "is_replacing": custody.get("is_replacing", False),
        }
        migration.put("custody_seed", [row])


def _move_top_ups(migration: Migration, documents: _Documents) -> None:
    refunds = [
        _with_text(totals, "refunded", "disputed", "reviewed") | {"intent": intent}
        for intent, totals in _named("refund ", documents).items()
    ]
    migration.put("stripe_refunds", refunds)
    if credited := _named("credited ", documents):
        codes = [row for row in migration.rows("codes") if row["hash"] in credited]
        migration.put("codes", [row | {"was_credited": True} for row in codes])


def _move_debits(migration: Migration, documents: _Documents) -> None:
    debits = []
    for row in migration.rows("withdrawals"):
        if more := documents.get(f"debit {row['account']} {row['id']}"):
            envelope = row["envelope"] or bytes.fromhex(more["envelope"])
            merged = row | more | {"envelope": envelope}
            debits.append(_with_text(merged, "repeated_amount", "shortfall"))
    migration.put("withdrawals", debits)
    if epoch := documents.get("debits epoch"):
        migration.put("restore_checks", [{"subject": "debits", "epoch": epoch}])


def _move_mandates(migration: Migration, documents: _Documents) -> None:
    columns = {"mandate ": "ledger_row", "successor ": "successor", "inferred ": "inferred_from"}
    rows: dict[str, dict[str, str]] = defaultdict(dict)
    for prefix, column in columns.items():
        for mandate, value in _named(prefix, documents).items():
            rows[mandate] |= {"mandate": mandate, column: value or ""}
    migration.put("known_mandates", rows.values())


def _move_provider_records(migration: Migration, documents: _Documents) -> None:
    cards = [
        {"account": account, "cards": own, "pending": documents.get(f"pending card {account}", "")}
        for account, own in _named("cards ", documents).items()
    ]
    migration.put("published_cards", cards)
    progress = [
        {"account": account, "cursors": [""] * len(stored["positions"]), **stored}
        for account, stored in _named("commission ", documents).items()
    ]
    migration.put("commission_progress", progress)
    links = documents.get("signed links", {})
    migration.put("signed_links", [{"account": x, "signed_at_ns": links[x]} for x in links])


def _move_lost_calls(migration: Migration, documents: _Documents) -> None:
    calls = {}  # batches can overlap
    for batch in _named("lost-calls/", documents).values():
        for values in batch:
            call = dict(zip(_LOST_CALL_FIELDS.split(), values, strict=True))
            calls[call["timestamp_ns"]] = _with_text(call, "amount")
    migration.put("lost_calls", calls.values())


def _named(prefix: str, documents: _Documents) -> _Documents:
    """Returns the documents that have a prefix, by the rest of their names."""
    return {x.removeprefix(prefix): documents[x] for x in documents if x.startswith(prefix)}


def _with_text(row: dict[str, Any], *amounts: str) -> dict[str, Any]:
    return row | {name: str(row[name]) for name in amounts}
