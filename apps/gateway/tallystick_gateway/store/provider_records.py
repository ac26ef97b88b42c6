"""What a gateway remembers about a provider, by its account in hexadecimal. All functions block."""

from tallystick_gateway.store.database import Database, Row
from tallystick_gateway.store.schema import COMMISSION_PROGRESS, PUBLISHED_CARDS, SIGNED_LINKS


def read_cards(database: Database, account: str) -> tuple[list[str], str]:
    """Returns the rate cards that the gateway has published, and the digest of a pending card."""
    row = database.row(PUBLISHED_CARDS, account=account)
    return (row["cards"], row["pending"]) if row else ([], "")


def save_cards(database: Database, account: str, cards: list[str], pending: str) -> None:
    database.save(PUBLISHED_CARDS, {"account": account, "cards": cards, "pending": pending})


def read_commission(database: Database, account: str) -> Row | None:
    """Returns an encoded `CommissionCursor`."""
    return database.row(COMMISSION_PROGRESS, account=account)


def save_commission(database: Database, account: str, progress: Row) -> None:
    database.save(COMMISSION_PROGRESS, {"account": account, **progress})


def claim_signed_link(database: Database, account: str, signed_at_ns: int) -> bool:
    """Records the use of a login link, and returns whether it is newer than all that were used."""
    with database.change():
        last = database.row(SIGNED_LINKS, account=account)
        if last and last["signed_at_ns"] >= signed_at_ns:
            return False
        database.save(SIGNED_LINKS, {"account": account, "signed_at_ns": signed_at_ns})
    return True
