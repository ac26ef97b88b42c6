"""Lets one request at a time change a customer's keys and limits on the ledger. All of it blocks.

A transaction cannot do that, because it must not stay open while the ledger is asked.
"""

from tallystick_gateway import limits
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import CUSTOMER_LEASES


def acquire(database: Database, account: str, holder: str) -> bool:
    """Takes a customer's lease. Returns False if another holder has it."""
    lease = CUSTOMER_LEASES.c
    values = {"holder": holder, "expires_at": database.now_s() + limits.CUSTOMER_LEASE_S}
    is_free = lease.expires_at < database.now_s()
    insert = database.insert(CUSTOMER_LEASES).values(account=account, **values)
    upsert = insert.on_conflict_do_update(
        index_elements=[lease.account], set_=values, where=is_free
    )
    with database.connect() as connection:
        return connection.execute(upsert).rowcount == 1


def extend(database: Database, holder: str) -> None:
    update = CUSTOMER_LEASES.update().where(CUSTOMER_LEASES.c.holder == holder)
    with database.connect() as connection:
        connection.execute(update.values(expires_at=database.now_s() + limits.CUSTOMER_LEASE_S))


def release(database: Database, holder: str) -> None:
    with database.connect() as connection:
        connection.execute(CUSTOMER_LEASES.delete().where(CUSTOMER_LEASES.c.holder == holder))
