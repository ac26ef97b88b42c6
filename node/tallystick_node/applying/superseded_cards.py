"""Copies each rate card from the state to the store when it is superseded.

Its rows never change after that, and they say when it ended, so a copy cannot look current.
"""

from collections.abc import Iterator
from typing import Final, Protocol

from tallystick_core import Kernel

from tallystick_ledger.ids import NO_ID
from tallystick_ledger.limits import BLOCK_HEADER_BYTES, MAX_CARD_LINES, RECORD_BYTES
from tallystick_ledger.records import CardPublish, Kind
from tallystick_ledger.state_rows import CardRow, Table
from tallystick_node.limits import MAX_PAGE_RECORDS

_PUBLISH: Final = Kind.CARD_PUBLISH.to_bytes(2, "little")
_CARD: Final = CardPublish.LAYOUT.slice_of("card")


class CardStore(Protocol):
    def write_superseded_card(self, row: bytes, lines: bytes) -> None:
        """Keeps a card's row and its price lines."""


def save_of_block(kernel: Kernel, store: CardStore, block: bytes, timestamp_ns: int) -> None:
    """Saves the cards that a block, which was just applied, has superseded."""
    for card in {*_named_by_publishes(block)}:
        row = kernel.row(Table.CARD, card)
        if row and (new := CardRow.decode(row)).published_at_ns >= timestamp_ns:
            _save(kernel, store, new.supersedes)


def save_of_snapshot(kernel: Kernel, store: CardStore) -> None:
    """Saves the superseded cards of a state, whose blocks an earlier release may have applied."""
    after: bytes = NO_ID
    while rows := kernel.card_list(after, MAX_PAGE_RECORDS):
        for row in map(CardRow.decode, CardRow.split(rows)):
            after = row.card
            if row.superseded_from_ns:
                _save(kernel, store, row.card)


def _named_by_publishes(block: bytes) -> Iterator[bytes]:
    """Yields the cards of a block's CARD_PUBLISH records, without a loop over all records.

    Envelope headers lie on the same grid as records, so one may add an arbitrary id.
    """
    groups, slot = block[BLOCK_HEADER_BYTES + 1 :: RECORD_BYTES], -1
    while (slot := groups.find(_PUBLISH[1], slot + 1)) >= 0:
        start = BLOCK_HEADER_BYTES + slot * RECORD_BYTES
        if block.startswith(_PUBLISH, start):
            yield block[start : start + RECORD_BYTES][_CARD]


def _save(kernel: Kernel, store: CardStore, card: bytes) -> None:
    if row := kernel.row(Table.CARD, card):
        store.write_superseded_card(row, kernel.card_lines(card, 0, MAX_CARD_LINES))
