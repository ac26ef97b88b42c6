"""Who may read which state rows: one line for each table.

A principal may read the rows that name it, directly or through rows of other tables. A path says
how: `payer_account.owner` is the owner of the account in the field `payer_account`. AUDIT keys read
all rows of these tables. Nobody reads a table without a line here.

Rows that every active key may read are found by their ids only: a key can list what concerns its
own principal, and nothing else.

`make layouts` passes this on to the kernel, which leaves out what a reader may not see, and writes
the table in docs/operations/security.md.
"""

from dataclasses import dataclass
from typing import Final

from tallystick_ledger.state_rows.base import Table


@dataclass(frozen=True, slots=True)
class Readers:
    """Who may read the rows of a table.

    Attributes:
        parties: Paths to principals. Their keys can read the row.
        everybody: Path to a field. If it is not zero, every active key can read the row.
        partly: Paths to principals who can read the row without the fields in `hidden`.
        hidden: Adjacent fields, which such a reader gets as zero.
        by_any_key: Whether keys of every scope can read for their principal. Otherwise only OWNER,
            SPEND, METER and READ keys can.
    """

    parties: tuple[str, ...] = ()
    everybody: str = ""
    partly: tuple[str, ...] = ()
    hidden: tuple[str, ...] = ()
    by_any_key: bool = False


_BOTH_SIDES: Final = ("payer_account.owner", "payee_account.owner")
_SIDES_OF_HOLD: Final = tuple(f"hold.{side}" for side in _BOTH_SIDES)

READERS: Final[dict[Table, Readers]] = {
    Table.PRINCIPAL: Readers(("principal",)),
    Table.KEY: Readers(("principal",)),
    Table.NAME: Readers(everybody="name"),
    Table.UNIT: Readers(everybody="unit"),
    Table.ACCOUNT: Readers(
        ("owner",),
        partly=("unit.issuer",),
        hidden=("debits_pending", "debits_posted", "credits_pending", "credits_posted"),
    ),
    Table.HOLD: Readers(_BOTH_SIDES),
    Table.CHANNEL: Readers(_BOTH_SIDES),
    Table.CARD: Readers(("owner",), everybody="published_at_ns", by_any_key=True),
    Table.PRICE_LINE: Readers(("card.owner",), everybody="card.published_at_ns", by_any_key=True),
    Table.QUOTE: Readers(("provider", "beneficiary")),
    Table.TERMS: Readers(_SIDES_OF_HOLD),
    Table.CORRECTION: Readers(_BOTH_SIDES),
    Table.DISPUTE: Readers(_BOTH_SIDES),
    Table.MANDATE: Readers(("payer_account.owner", "payee")),
    Table.GRANT: Readers(("pool_account.owner", "grantee")),
    Table.LIMIT: Readers(),  # in the list of the principal whose spending it bounds
    Table.ZONE: Readers(everybody="zone"),
    Table.LIST: Readers(("owner",), everybody="list_id"),  # grants name those that bind them
    Table.RELATION: Readers(("registrar",)),
    Table.CLAIM: Readers(_BOTH_SIDES),
    Table.RECOVERY: Readers(("principal",)),
    Table.EXCHANGE: Readers(("maker",)),
    Table.ADMISSION: Readers(("account.owner", "account.unit.issuer")),
    Table.DESTINATION: Readers(_SIDES_OF_HOLD),
}
