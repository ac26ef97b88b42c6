"""Declares which principals may read the rows of each state table.

A principal may read the rows that refer to it, directly or through other rows. Paths describe these
references: `payer_account.owner` is the owner of the account in the field `payer_account`. AUDIT
keys can read all rows of the listed tables. Unlisted tables cannot be read.

Rows that are public to all active keys can be looked up only by id, and units also by symbol. A key
can list only its own principal's rows.

`make layouts` generates the kernel's access filter and the table in docs/operations/security.md
from this module.
"""

from dataclasses import dataclass
from typing import Final

from tallystick_ledger.state_rows.base import Table


@dataclass(frozen=True, slots=True)
class Readers:
    """The read access policy of one state table.

    Attributes:
        parties: Paths to the principals whose keys can read the row.
        everybody: Path to a field. If that field is non-zero, every active key can read the row.
        partly: Paths to the principals that can read the row without the `hidden` fields.
        hidden: Adjacent fields that are zeroed for the readers in `partly`.
        by_any_key: Whether keys of any scope can read for their principal, instead of only OWNER,
            SPEND, METER and READ keys.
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
    Table.LIMIT: Readers(),  # readable only in the limited principal's own list
    Table.ZONE: Readers(everybody="zone"),
    Table.LIST: Readers(("owner",), everybody="list_id"),  # grants refer to their lists
    Table.RELATION: Readers(("registrar",)),
    Table.CLAIM: Readers(_BOTH_SIDES),
    Table.RECOVERY: Readers(("principal",)),
    Table.EXCHANGE: Readers(("maker",)),
    Table.ADMISSION: Readers(("account.owner", "account.unit.issuer")),
    Table.DESTINATION: Readers(_SIDES_OF_HOLD),
    Table.UNIT_CONTROL: Readers(everybody="unit"),
}
