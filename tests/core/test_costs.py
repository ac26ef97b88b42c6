"""Records that cost no money must be cheap to apply, or anyone could stall all nodes.

Costs are relative to a TRANSFER in the same process, so they do not depend on the machine.
"""

import time

from tests.differential.book import Book
from tests.differential.builders import raw
from tests.differential.engines import KernelEngine

from tallystick_ledger.limits import MAX_CARD_LINES, MAX_LINES_OF_PLACE

# A card's tree is built incrementally. Rehashing it each time would cost 3,000 transfers.
MAX_TRANSFERS = 20
RECORDS = 200
TRIES = 5


def cost_s(book: Book, key: bytes, records: list[bytes]) -> float:
    """Returns a record's cost in seconds: the best of several tries, to exclude other load."""
    times = []
    for _ in range(TRIES):
        block = raw.Block(book.now_ns, (book.envelope(key, *records),))
        data = block.encode(book.genesis.ledger_id, book.next_sequence)
        start = time.perf_counter()
        book.engine.kernel.apply(data, 1, b"")
        times.append(time.perf_counter() - start)
        book.next_sequence += block.record_count
        book.now_ns += block.record_count + 1_000_000
    return min(times) / len(records)


def publish(book: Book) -> list[bytes]:
    """Builds a card with the maximum number of lines and a wrong root."""
    model = book.ok(book.alice.key, raw.name(b"m", 1)).ids[0]
    meters = MAX_CARD_LINES // MAX_LINES_OF_PLACE
    names = [raw.name(b"meter %d" % number, 2) for number in range(meters)]
    meter_ids = book.ok(book.alice.key, *names).ids
    card = book.ok(book.alice.key, raw.card(book.usd, 0, MAX_CARD_LINES, b"r" * 32)).ids[0]
    for meter in meter_ids:
        bands = range(MAX_LINES_OF_PLACE)
        book.ok(book.alice.key, *[raw.price(card, model, meter, 1, above=above) for above in bands])
    return [raw.card_publish(card)] * RECORDS


def test_publishing_a_card_costs_few_transfers():
    book = Book(KernelEngine)
    transfer = raw.transfer(book.alice.account, book.bob.account, 1)
    usual_s = cost_s(book, book.alice.key, [transfer] * RECORDS)
    assert cost_s(book, book.alice.key, publish(book)) < MAX_TRANSFERS * usual_s
