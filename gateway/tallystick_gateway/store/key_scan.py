"""The queries with which the gateway watches what pays for its API keys. All of them block."""

from tallystick import InvalidArgument, MandateId, MandateRow
from tallystick_gateway.billing.payer import Payee, Payer
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import API_KEYS, DOCUMENTS


def parent_names(database: Database, after: str, size: int) -> list[str]:
    """Returns the next names of API keys that are neither revoked nor child keys."""
    keys = API_KEYS.c
    # Not `parent == ""`, whose index would be preferred, and sorted for every page.
    rows = database.rows(
        API_KEYS, keys.name > after, order=[keys.name], limit=size, revoked_at=0, label=""
    )
    return [row["name"] for row in rows]


def mandate_uses(database: Database, payer: Payer, payee: Payee) -> dict[MandateId, bool]:
    """Returns the mandates to a provider that an account's API keys have, and whether any
    unrevoked key has each.
    """
    found: dict[MandateId, bool] = {}
    rows = database.rows(API_KEYS, account=payer.account.hex())
    for row in sorted(rows, key=lambda each: -each["revoked_at"]):
        own, other = row["mandate"], dict(row["mandates"]).get(payee.signer.principal.hex())
        if mandate := own if payee.is_own and own else other:
            found[MandateId(bytes.fromhex(mandate))] = not row["revoked_at"]
    return found


class KnownMandates:
    """The mandates that API keys have had, which the ledger prunes soon after their end."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def sync(self, mandate: MandateId, row: MandateRow | None) -> MandateRow | None:
        """Remembers and returns the ledger's row. Without one, returns the remembered row."""
        name = f"mandate {mandate.hex()}"
        stored = self._database.read_document(name)
        known = MandateRow.decode(bytes.fromhex(stored)) if stored else None
        if row and not (known and known.ended_at_ns == row.ended_at_ns):
            self._database.write_document(name, row.encode().hex())
        return row or known

    def unknown(self, rows: list[MandateRow]) -> list[MandateRow]:
        """Returns those that no API key is known to have had."""
        names = {f"mandate {each.mandate.hex()}": each for each in rows}
        known = {x["name"] for x in self._database.rows(DOCUMENTS, DOCUMENTS.c.name.in_(names))}
        return [row for name, row in names.items() if name not in known]

    def latest(self, mandate: MandateId) -> MandateId:
        """Follows a mandate's recorded successors."""
        seen = set()
        while mandate not in seen:
            seen.add(mandate)
            if stored := self._database.read_document(f"successor {mandate.hex()}"):
                mandate = MandateId(bytes.fromhex(stored))
        return mandate

    def note_successor(
        self, mandate: MandateId, new: MandateRow, *, is_inferred: bool = False
    ) -> None:
        if self.latest(new.mandate) == mandate:  # a restore has undone that renewal
            self.forget_successor(new.mandate)
        if is_inferred:
            self._database.write_document(f"inferred {new.mandate.hex()}", mandate.hex())
        self._database.write_document(f"successor {mandate.hex()}", new.mandate.hex())
        self.sync(new.mandate, new)

    def forget_successor(self, mandate: MandateId) -> None:
        self._database.write_document(f"successor {mandate.hex()}", None)

    def assign(self, rows: list[MandateRow]) -> None:
        """Remembers the mandates that the seller gives to an API key.

        Raises:
            InvalidArgument: Another key has taken one for the renewal of its own.
        """
        for row in rows:
            if old := self._database.read_document(f"inferred {row.mandate.hex()}"):
                raise InvalidArgument(
                    f"The mandate {row.mandate.hex()} already pays for the API keys of the expired "
                    f"mandate {old}, whose terms it repeats.",
                    advice="Share it with --like, or ask the customer to end it and give another.",
                )
            self.sync(row.mandate, row)
