"""The steps up to schema version 5, which release 0.5.0 has."""

import json
import re
from collections.abc import Callable
from functools import partial
from typing import Final

from sqlalchemy import text

from tallystick_gateway.store.migrations.migration import Migration

_VERSION_1: Final = """
CREATE TABLE gateway_state (
    schema_version INTEGER NOT NULL PRIMARY KEY, revision BIGINT NOT NULL, account TEXT,
    secret_check {bytes});
CREATE TABLE api_keys (
    name TEXT NOT NULL PRIMARY KEY, hash TEXT NOT NULL, account TEXT NOT NULL,
    principal TEXT NOT NULL, spend_key TEXT NOT NULL, mandate TEXT NOT NULL,
    made_at BIGINT NOT NULL, revoked_at BIGINT NOT NULL, discount INTEGER NOT NULL,
    tag TEXT NOT NULL, mandates JSON NOT NULL, expires_at BIGINT NOT NULL, models JSON NOT NULL,
    providers JSON NOT NULL, regions JSON NOT NULL, rate_limit INTEGER NOT NULL,
    sealed {bytes} NOT NULL, position BIGINT NOT NULL, revision BIGINT NOT NULL, UNIQUE (hash));
CREATE INDEX ix_api_keys_account ON api_keys (account);
CREATE INDEX ix_api_keys_spend_key ON api_keys (spend_key);
CREATE INDEX ix_api_keys_revision ON api_keys (revision);
CREATE TABLE customers (
    account TEXT NOT NULL PRIMARY KEY, principal TEXT NOT NULL, name TEXT NOT NULL);
CREATE INDEX ix_customers_name ON customers (name);
CREATE TABLE providers (
    account TEXT NOT NULL PRIMARY KEY, name TEXT NOT NULL, sealed {bytes} NOT NULL,
    is_removed BOOLEAN NOT NULL, is_suspended BOOLEAN NOT NULL, totals JSON NOT NULL,
    position BIGINT NOT NULL, revision BIGINT NOT NULL);
CREATE TABLE documents (name TEXT NOT NULL PRIMARY KEY, sealed {bytes} NOT NULL);
CREATE TABLE leases (
    name TEXT NOT NULL PRIMARY KEY, value TEXT NOT NULL, count BIGINT NOT NULL,
    expires_at BIGINT NOT NULL);
CREATE INDEX ix_leases_expires_at ON leases (expires_at);
INSERT INTO gateway_state (schema_version, revision) VALUES (1, 0)
"""
_VERSION_2: Final = """
ALTER TABLE api_keys ADD parent TEXT NOT NULL DEFAULT '';
ALTER TABLE api_keys ADD label TEXT NOT NULL DEFAULT '';
CREATE INDEX ix_api_keys_parent ON api_keys (parent);
CREATE TABLE logins (
    hash TEXT NOT NULL PRIMARY KEY, is_link BOOLEAN NOT NULL, role TEXT NOT NULL,
    subject TEXT NOT NULL, created_at BIGINT NOT NULL, expires_at BIGINT NOT NULL);
CREATE INDEX ix_logins_subject ON logins (subject);
CREATE INDEX ix_logins_expires_at ON logins (expires_at);
CREATE TABLE credits (
    source TEXT NOT NULL, payment_id TEXT NOT NULL, account TEXT NOT NULL, amount TEXT NOT NULL,
    note TEXT NOT NULL, created_at_ns BIGINT NOT NULL, sequence BIGINT NOT NULL,
    failure TEXT NOT NULL, envelope {bytes} NOT NULL, float_account TEXT NOT NULL DEFAULT '',
    PRIMARY KEY (source, payment_id));
CREATE INDEX ix_credits_account ON credits (account);
CREATE INDEX ix_credits_created_at_ns ON credits (created_at_ns);
CREATE INDEX ix_credits_sequence ON credits (sequence);
CREATE TABLE float_transfers (
    reference TEXT NOT NULL PRIMARY KEY, float_account TEXT NOT NULL, account TEXT NOT NULL,
    amount TEXT NOT NULL, sequence BIGINT NOT NULL, timestamp_ns BIGINT NOT NULL);
CREATE INDEX ix_float_transfers_timestamp_ns ON float_transfers (timestamp_ns);
CREATE TABLE code_batches (
    id TEXT NOT NULL PRIMARY KEY, note TEXT NOT NULL, amount TEXT NOT NULL, size INTEGER NOT NULL,
    created_at_ns BIGINT NOT NULL, expires_at BIGINT NOT NULL, is_revoked BOOLEAN NOT NULL);
CREATE TABLE codes (hash TEXT NOT NULL PRIMARY KEY, batch TEXT NOT NULL);
CREATE INDEX ix_codes_batch ON codes (batch)
"""
_VERSION_3: Final = """
CREATE TABLE float_progress (
    float_account TEXT NOT NULL PRIMARY KEY, epoch BIGINT NOT NULL, sequence BIGINT NOT NULL,
    timestamp_ns BIGINT NOT NULL, debits TEXT NOT NULL, is_verified BOOLEAN NOT NULL);
CREATE TABLE x402_claims (
    hold TEXT NOT NULL PRIMARY KEY, count BIGINT NOT NULL, expires_at BIGINT NOT NULL);
CREATE INDEX ix_x402_claims_expires_at ON x402_claims (expires_at);
CREATE TABLE rate_counters (
    family TEXT NOT NULL PRIMARY KEY, count BIGINT NOT NULL, expires_at BIGINT NOT NULL);
CREATE INDEX ix_rate_counters_expires_at ON rate_counters (expires_at);
CREATE TABLE conversation_upstreams (
    conversation TEXT NOT NULL PRIMARY KEY, upstream TEXT NOT NULL, expires_at BIGINT NOT NULL);
CREATE INDEX ix_conversation_upstreams_expires_at ON conversation_upstreams (expires_at);
CREATE TABLE published_offers (
    position INTEGER NOT NULL PRIMARY KEY, model TEXT NOT NULL, provider TEXT NOT NULL,
    account TEXT NOT NULL, max_output BIGINT NOT NULL, region TEXT, context_length BIGINT,
    prices JSON, expires_at BIGINT NOT NULL);
CREATE TABLE published_servers (
    position INTEGER NOT NULL PRIMARY KEY, provider TEXT NOT NULL, account TEXT NOT NULL,
    url TEXT NOT NULL, models JSON NOT NULL, is_up BOOLEAN NOT NULL, expires_at BIGINT NOT NULL);
CREATE TABLE worker_status (
    id TEXT NOT NULL PRIMARY KEY, name TEXT NOT NULL, seen_at BIGINT NOT NULL,
    is_ledger_unreachable BOOLEAN NOT NULL, is_journal_full BOOLEAN NOT NULL,
    ending INTEGER NOT NULL, health JSON NOT NULL, attempts JSON NOT NULL,
    expires_at BIGINT NOT NULL);
CREATE TABLE replica_problems (
    replica TEXT NOT NULL PRIMARY KEY, problems JSON NOT NULL, expires_at BIGINT NOT NULL);
CREATE TABLE provider_removals (
    provider TEXT NOT NULL PRIMARY KEY, reason TEXT NOT NULL, expires_at BIGINT NOT NULL);
CREATE TABLE uncharged_calls (
    hold TEXT NOT NULL PRIMARY KEY, time BIGINT NOT NULL, account TEXT NOT NULL, amount TEXT,
    model TEXT, reason TEXT NOT NULL);
CREATE INDEX ix_uncharged_calls_time ON uncharged_calls (time)
"""
_VERSION_4: Final = """
ALTER TABLE api_keys ADD max_price TEXT NOT NULL DEFAULT '';
ALTER TABLE worker_status ADD count_ratios JSON NOT NULL DEFAULT '[]';
ALTER TABLE api_keys ADD mac {bytes};
ALTER TABLE customers ADD mac {bytes};
ALTER TABLE providers ADD mac {bytes};
ALTER TABLE documents ADD mac {bytes};
ALTER TABLE logins ADD mac {bytes};
ALTER TABLE credits ADD mac {bytes};
ALTER TABLE float_transfers ADD mac {bytes};
ALTER TABLE float_progress ADD mac {bytes};
ALTER TABLE code_batches ADD mac {bytes};
ALTER TABLE codes ADD mac {bytes};
INSERT INTO x402_claims SELECT substr(name, 9), count, expires_at FROM leases
    WHERE substr(name, 1, 8) = 'payment ' ON CONFLICT DO NOTHING;
DROP TABLE leases
"""
_VERSION_5: Final = """
ALTER TABLE api_keys ADD member TEXT NOT NULL DEFAULT '';
ALTER TABLE api_keys ADD is_lead INTEGER NOT NULL DEFAULT '0';
ALTER TABLE api_keys ADD is_paused INTEGER NOT NULL DEFAULT '0';
ALTER TABLE customers ADD display_name TEXT NOT NULL DEFAULT '';
ALTER TABLE customers ADD contact TEXT NOT NULL DEFAULT '';
ALTER TABLE customers ADD state TEXT NOT NULL DEFAULT '';
ALTER TABLE customers ADD team_key TEXT NOT NULL DEFAULT '';
ALTER TABLE customers ADD default_budget TEXT NOT NULL DEFAULT '';
ALTER TABLE customers ADD takeover TEXT NOT NULL DEFAULT '';
ALTER TABLE customers ADD is_managed INTEGER NOT NULL DEFAULT '0';
ALTER TABLE customers ADD zone TEXT NOT NULL DEFAULT 'UTC';
CREATE TABLE owner_keys (account TEXT NOT NULL PRIMARY KEY, sealed {bytes} NOT NULL, mac {bytes});
CREATE TABLE members (
    account TEXT NOT NULL, identity TEXT NOT NULL, tag TEXT NOT NULL, first_key TEXT NOT NULL,
    sealed {bytes} NOT NULL, mac {bytes}, PRIMARY KEY (account, identity));
CREATE TABLE withdrawals (
    account TEXT NOT NULL, id TEXT NOT NULL, kind TEXT NOT NULL, requested TEXT NOT NULL,
    amount TEXT NOT NULL, created_at BIGINT NOT NULL, envelope {bytes} NOT NULL, mac {bytes},
    PRIMARY KEY (account, id));
CREATE TABLE failed_requests (
    id TEXT NOT NULL PRIMARY KEY, time_ns BIGINT NOT NULL, account TEXT NOT NULL, tag TEXT NOT NULL,
    model TEXT NOT NULL, provider TEXT NOT NULL, status INTEGER NOT NULL, code TEXT NOT NULL,
    message TEXT NOT NULL, expires_at BIGINT NOT NULL);
CREATE INDEX ix_failed_requests_time_ns ON failed_requests (time_ns);
CREATE INDEX ix_failed_requests_account ON failed_requests (account, time_ns);
CREATE TABLE audit_log (
    number BIGINT NOT NULL PRIMARY KEY, time BIGINT NOT NULL, id TEXT NOT NULL, actor TEXT NOT NULL,
    action TEXT NOT NULL, subject TEXT NOT NULL, details TEXT NOT NULL, once TEXT NOT NULL,
    mac {bytes});
CREATE INDEX ix_audit_log_once ON audit_log (once);
CREATE TABLE audit_cursors (
    name TEXT NOT NULL PRIMARY KEY, number BIGINT NOT NULL, holder TEXT NOT NULL DEFAULT '',
    held_until BIGINT NOT NULL DEFAULT '0', mac {bytes});
CREATE TABLE admin_tokens (
    hash TEXT NOT NULL PRIMARY KEY, name TEXT NOT NULL, scopes TEXT NOT NULL,
    created_at BIGINT NOT NULL, revoked_at BIGINT NOT NULL, mac {bytes});
CREATE TABLE sign_ups (
    id TEXT NOT NULL PRIMARY KEY, kind TEXT NOT NULL, note TEXT NOT NULL, account TEXT NOT NULL,
    attempt TEXT NOT NULL, created_at_ns BIGINT NOT NULL, expires_at BIGINT NOT NULL,
    held_until BIGINT NOT NULL, is_revoked BOOLEAN NOT NULL, mac {bytes});
ALTER TABLE logins ADD is_lead INTEGER NOT NULL DEFAULT '0';
ALTER TABLE logins ADD person TEXT NOT NULL DEFAULT ''
"""


def _version_4(migration: Migration) -> None:
    """Binds all rows, and saves the uncharged calls, which release 0.4.0 kept in `leases`."""
    connection = migration.connection
    names = "time", "hold", "account", "amount", "model", "reason"
    insert = "INSERT INTO uncharged_calls VALUES (:hold, :time, :account, :amount, :model, :reason)"
    query = text("SELECT value FROM leases WHERE name LIKE 'status uncharged %'")
    for value in connection.scalars(query).all():
        row = dict(zip(names, json.loads(value), strict=True))
        row["amount"] = None if row["amount"] is None else str(row["amount"])
        connection.execute(text(f"{insert} ON CONFLICT DO NOTHING"), row)
    migration.run(_VERSION_4)
    migration.trust(re.findall(r"ALTER TABLE (\w+) ADD mac", _VERSION_4))


STEPS: Final[list[Callable[[Migration], None]]] = [
    partial(Migration.run, script=_VERSION_1),
    partial(Migration.run, script=_VERSION_2),
    partial(Migration.run, script=_VERSION_3),
    _version_4,
    partial(Migration.run, script=_VERSION_5),
]
