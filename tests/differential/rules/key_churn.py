"""Adds and revokes keys until the ledger evicts them."""

from tests.differential.book import Book
from tests.differential.builders import raw

from tallystick_ledger.limits import ENDED_KEYS_FACTOR

KEYS = 8
ALL = KEYS * ENDED_KEYS_FACTOR


def added(book: Book, key: bytes = b"", scope: int = raw.SPEND) -> bytes:
    return raw.key(raw.ADD, key or book.fresh_key(), book.alice.principal, scope=scope)


def churn(book: Book) -> None:
    """Adds and revokes keys until every evictable key has been evicted."""
    for _ in range(ALL):
        key = book.fresh_key()
        revoked = raw.key(raw.REVOKE, key, book.alice.principal)
        book.ok(book.alice.key, added(book, key, raw.CHANNEL_SCOPE), revoked)
