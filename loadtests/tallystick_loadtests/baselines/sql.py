"""The SQL schema and `pgbench` scripts of the PostgreSQL baseline.

The schema is tuned for speed while keeping balances non-negative and requests idempotent. Accounts
are locked in a fixed order to avoid deadlocks. There are no foreign keys: checking the number of
updated rows is cheaper.
"""

from typing import Final

SCHEMA: Final = """
CREATE TABLE accounts (
    id bigint PRIMARY KEY,
    balance bigint NOT NULL CHECK (balance >= 0)
) WITH (fillfactor = 50);
INSERT INTO accounts SELECT id, 1000000000000 FROM generate_series(1, 10000) AS id;
ANALYZE accounts;

-- The first transfer of a request carries its id.
CREATE TABLE transfers (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    request uuid,
    debit bigint NOT NULL,
    credit bigint NOT NULL CHECK (credit <> debit),
    amount bigint NOT NULL CHECK (amount > 0),
    at timestamptz NOT NULL DEFAULT now()
);
CREATE UNIQUE INDEX ON transfers (request) WHERE request IS NOT NULL;
CREATE INDEX ON transfers (debit, id);
CREATE INDEX ON transfers (credit, id);

CREATE FUNCTION transfer(new_request uuid, payer bigint, payee bigint, paid bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    changed bigint;
BEGIN
    INSERT INTO transfers (request, debit, credit, amount)
    VALUES (new_request, payer, payee, paid);
    PERFORM FROM accounts WHERE id IN (payer, payee) ORDER BY id FOR NO KEY UPDATE;
    UPDATE accounts SET balance = balance + CASE id WHEN payer THEN -paid ELSE paid END
    WHERE id IN (payer, payee);
    GET DIAGNOSTICS changed = ROW_COUNT;
    IF changed <> 2 THEN
        RAISE 'there is no such account';
    END IF;
END $$;

-- Random transfers in one transaction; each account changes once, by the sum.
CREATE FUNCTION transfer_many(new_request uuid, transfer_count integer, account_count integer)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ids bigint[];
    changes bigint[];
    changed bigint;
BEGIN
    WITH drawn AS MATERIALIZED (
        SELECT number,
            1 + floor(random() * account_count)::bigint AS payer,
            floor(random() * (account_count - 1))::bigint AS distance
        FROM generate_series(1, transfer_count) AS number
    ), written AS (
        INSERT INTO transfers (request, debit, credit, amount)
        SELECT CASE number WHEN 1 THEN new_request END,
            payer, (payer + distance) % account_count + 1, 1
        FROM drawn
        RETURNING debit, credit, amount
    ), summed AS (
        SELECT side.id, sum(side.change)::bigint AS change
        FROM written, LATERAL (VALUES (debit, -amount), (credit, amount)) AS side (id, change)
        GROUP BY side.id
    )
    SELECT array_agg(id), array_agg(change) INTO ids, changes FROM summed;
    -- Nearly every account changes each time: one lock costs less than thousands.
    PERFORM pg_advisory_xact_lock(1);
    UPDATE accounts SET balance = balance + each.change
    FROM unnest(ids, changes) AS each (id, change) WHERE accounts.id = each.id;
    GET DIAGNOSTICS changed = ROW_COUNT;
    IF changed <> cardinality(ids) THEN
        RAISE 'there is no such account';
    END IF;
END $$;
"""

# Scripts for pgbench. They use the variables `accounts` and `transfers`.
ONE: Final = r"""
\set payer random(1, :accounts)
\set payee (:payer + random(0, :accounts - 2)) % :accounts + 1
SELECT transfer(gen_random_uuid(), :payer, :payee, 1);
"""
MANY: Final = "SELECT transfer_many(gen_random_uuid(), :transfers, :accounts);\n"
