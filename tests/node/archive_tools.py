"""Builds archives from blocks, and generates a log of several days, without a node."""

import math
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from unittest.mock import patch

from tests.differential.book import Book
from tests.differential.builders import raw
from tests.differential.cases.prices import names_of, published_card
from tests.differential.engines import KernelEngine

from tallystick import Client
from tallystick_admin.backup.archive.archiver import Archiver
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.archiving import collect_signatures, extend_archive
from tallystick_ledger.cited_payments import Postings
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node.epochs.builder import EpochBuilder
from tallystick_node.epochs.chain import Epochs
from tallystick_node.object_store.storage import DirectoryStorage, Storage
from tallystick_node.throttle import Throttle


class GrowingArchive:
    """Stores the files of each epoch that ends within the blocks that it is given."""

    def __init__(self, genesis: Genesis, storage: Storage) -> None:
        self._storage, self._postings = storage, Postings()
        self._builder = EpochBuilder(genesis, None, keep=True)

    def add(self, blocks: Iterable[bytes]) -> Epochs:
        """Continues the log, and returns all epochs so far."""
        for block in blocks:
            built = self._builder.cut_before(block)
            for path, file in built.files if built else ():
                with file:
                    self._storage.put_file(path, file)
            applied = self._builder.add(block, self._postings.of(block))
            counts = memoryview(applied.effect_counts).cast("I").tolist()
            self._postings.add(block, applied.results, applied.effects, counts)
        return Epochs(self._storage.read_range, [*self._builder.summaries])

    def close(self) -> None:
        self._builder.close()


def write_archive(genesis: Genesis, blocks: Iterable[bytes], storage: Storage) -> Epochs:
    """Stores the files of every epoch that ends within `blocks`, which start at the genesis."""
    with closing(GrowingArchive(genesis, storage)) as archive:
        return archive.add(blocks)


def recorded_book() -> tuple[Book, list[bytes]]:
    """Returns a ledger, and the list to which it adds its blocks."""
    blocks: list[bytes] = []

    class Recording(KernelEngine):
        def apply(self, block):
            blocks.append(block)
            return super().apply(block)

    return Book(Recording), blocks


def days_of_log(days: int, envelopes: int = 100) -> tuple[Book, list[bytes]]:
    """Returns a ledger and its blocks, whose signatures are not valid.

    Each day has a new rate card, a grant, a hold, a rejected record, `envelopes` transfers, and a
    refund of the first payment.
    """
    book, blocks = recorded_book()
    alice, bob, names = book.alice, book.bob, names_of(book)
    first = book.ok(alice.key, raw.transfer(alice.account, bob.account, 100)).first_sequence
    card = published_card(book, bob, names)
    for _ in range(days):
        book.issue(alice.account, 100 + envelopes)
        card = published_card(book, bob, names, supersedes=card)
        book.grant(alice, bob, 5)
        book.ok(bob.key, raw.capture(book.reserve(alice, bob, 9), 4))
        book.send(alice.key, raw.transfer(alice.account, bob.account, 10**9))
        payment = raw.transfer(alice.account, bob.account, 1)
        for count in (envelopes // 3, envelopes - envelopes // 3):
            book.apply(*(book.envelope(alice.key, payment) for _ in range(count)))
        book.send(bob.key, raw.refund(first, 1))
        book.now_ns += DAY_NS
    return book, blocks


def archive_once(client: Client, backup: Backup) -> None:
    """Brings an archive up to date and collects the nodes' signatures, as one round of `--follow`.

    Converts the backup to format 3. Nodes sign a new epoch once they have read it back, so its
    signatures come in a later round.
    """
    with closing(Archiver(backup)) as archiver:
        extend_archive(client, backup, archiver, Throttle(math.inf))
    collect_signatures(client, backup)
    client.proofs.report_backup()


@contextmanager
def counted_reads(archive_name: str) -> Iterator[Counter[str]]:
    """Counts the bytes that are read from each epoch, snapshot and excerpt of a directory."""

    def read_range(storage, name, offset, size):
        content = original(storage, name, offset, size)
        if storage.path.name == archive_name:
            sizes[name] += len(content)
        return content

    original, sizes = DirectoryStorage.read_range, Counter[str]()
    with patch.object(DirectoryStorage, "read_range", read_range):
        yield sizes


def epoch_numbers(paths: Iterable[str]) -> set[int]:
    return {int(path.removeprefix("epochs/")[:10]) for path in paths}
