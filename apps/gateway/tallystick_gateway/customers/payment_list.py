"""Lists the top-ups and debits of a customer that the ledger has recorded. All functions block."""

from dataclasses import dataclass

from tallystick import AccountId
from tallystick_gateway.store import debits
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.payments import Payments


@dataclass(frozen=True, slots=True)
class Payment:
    """A transfer between seller and customer. `kind` is `top_up`, or else the debit's kind."""

    sequence: int
    kind: str
    amount: int
    created_at_ns: int


def payments_of(database: Database, account: AccountId) -> list[Payment]:
    """Returns a customer's payments, newest first."""
    credited = Payments(database).credited(account)
    found = [Payment(x.sequence, "top_up", x.amount, x.created_at_ns) for x in credited]
    taken = [x for x in debits.of_account(database, account.hex()) if not x.is_pending]
    found += (Payment(x.sequence, x.kind, x.amount, x.time_ns) for x in taken if x.sequence)
    return sorted(found, key=lambda each: -each.sequence)
