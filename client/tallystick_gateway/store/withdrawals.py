"""Money that the seller has taken back from managed customers. All of it blocks.

A withdrawal is stored with its signed envelope before that is sent, and whoever repeats it sends
the same bytes. So it happens once, even after the ledger has forgotten its idempotency key.
"""

from dataclasses import asdict, dataclass, fields

from tallystick_gateway.store import audit_log
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import WITHDRAWALS


@dataclass(frozen=True, slots=True)
class Withdrawal:
    """`kind` is `return` or `chargeback`. `amount` of `requested` minor units was taken; both have
    128 bits, so they are text. `envelope` is empty once the transfer is committed.
    """

    account: str
    id: str
    kind: str
    requested: str
    amount: str
    created_at: int
    envelope: bytes = b""


def of_account(database: Database, account: str) -> dict[str, Withdrawal]:
    """Returns a customer's withdrawals by id, newest first."""
    rows = database.rows(WITHDRAWALS, order=[WITHDRAWALS.c.created_at.desc()], account=account)
    return {x["id"]: Withdrawal(**{y.name: x[y.name] for y in fields(Withdrawal)}) for x in rows}


def begin(database: Database, new: Withdrawal) -> None:
    """Stores a withdrawal, unless its id is known."""
    with database.change(is_quiet=True) as change:
        if not database.rows(WITHDRAWALS, account=new.account, id=new.id):
            database.put(change, WITHDRAWALS, [asdict(new)])


def end(database: Database, pending: Withdrawal, customer: str, *, is_committed: bool) -> None:
    """Marks a withdrawal as done, or deletes it, unless another process was faster."""
    account, id_ = pending.account, pending.id
    with database.change(is_quiet=True) as change:
        rows = database.rows(WITHDRAWALS, account=account, id=id_, envelope=pending.envelope)
        if rows and is_committed:
            database.put(change, WITHDRAWALS, rows, envelope=b"")
            details = {"id": id_, "kind": pending.kind, "minor_units": pending.amount}
            audit_log.record(change, "customer.debited", customer, account=account, **details)
        elif rows:
            where = WITHDRAWALS.c.account == account, WITHDRAWALS.c.id == id_
            change.connection.execute(WITHDRAWALS.delete().where(*where))
