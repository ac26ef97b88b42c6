"""Moves a customer whose account a restore of the ledger has lost to a new account. It blocks."""

from dataclasses import replace

from tallystick_gateway.store import audit_log, customers, debits
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.database import Database, WriteTransaction
from tallystick_gateway.store.payments import MISSING_ACCOUNT
from tallystick_gateway.store.schema import BOUND, CREDITS, FLOAT_TRANSFERS
from tallystick_gateway.store.wanted import Wanted


def replace_account(
    database: Database,
    lost: Customer,
    account: str,
    principal: str,
    wanted: Wanted,
    sequence: int | None,
) -> Customer:
    """Gives all of a customer's rows the new IDs, so that its API keys and payments follow.
    `sequence` identifies the record that opened the new account, if it is known.
    """
    with database.change(is_bulk=True) as change:
        values = {"account": account, "principal": principal, "revision": change.revision}
        cipher = database.cipher(change)
        for table in (x for x in BOUND if "account" in x.columns and x is not FLOAT_TRANSFERS):
            own = {name: value for name, value in values.items() if name in table.columns}
            rows = database.rows(table, account=lost.account)
            if "sealed" in table.columns:  # a ciphertext is bound to its row's IDs
                rows = [
                    {**row, "sealed": cipher.encrypt(data, {**row, **own})}
                    for row, data in database.decrypted(table, rows)
                ]
            change.connection.execute(table.delete().where(table.c.account == lost.account))
            database.put(change, table, rows, **own)
        _reopen_payments(change, account)
        details = {"account": account, "lost_account": lost.account, "sequence": sequence}
        audit_log.record(change, "customer.account_replaced", lost.name, **details)
        moved = customers.get(database, account)
        return customers.save(database, change, moved, "", wanted_json=wanted.encode())


def _reopen_payments(change: WriteTransaction, account: str) -> None:
    """Discards the envelopes and the failures that concern the lost account."""
    database = change.database
    for row in database.rows(CREDITS, account=account):
        failure = "" if row["failure"] == MISSING_ACCOUNT else row["failure"]
        database.put(change, CREDITS, [row], envelope=b"", failure=failure)
    for debit in debits.of_account(database, account):
        amount = debit.amount + debit.shortfall
        lost = replace(debit, amount=amount, shortfall=0, envelope=b"", may_be_lost=True)
        debits.swap(database, debit, lost)
