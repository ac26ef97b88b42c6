"""Measures each record kind's worst-case kernel time, as a multiple of a TRANSFER.

`python -m tests.differential.costs` prints the table. It compares 1 MiB of records in three ways:

- *taken*: the ledger executes each record;
- *undone*: each record is in an ATOMIC envelope whose second record is rejected. The rollback
  consumes nothing, so the envelope can be repeated at the same cost;
- *refused*: the same record is repeated, and all but the first may be rejected.

Each kind runs on a small ledger, and some also on the large states of `worst_cases.py`.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from itertools import accumulate
from time import process_time
from typing import Final

from tests.differential import authority_metering
from tests.differential.authority_table import ROWS, Row
from tests.differential.authority_world import SIGNERS, Parties, Signed
from tests.differential.builders import raw
from tests.differential.engines import KernelEngine, citations_of
from tests.differential.worst_cases import CROWDS, Meeting

from tallystick_ledger.codes import Code
from tallystick_ledger.limits import (
    ENVELOPE_PREFIX_BYTES,
    MAX_ENVELOPE_BYTES,
    RECORD_BYTES,
    RESULT_BYTES,
)
from tallystick_ledger.records import RECORD_TYPES, Kind

MIB: Final = MAX_ENVELOPE_BYTES
SAMPLE: Final = 1_000
BATCH: Final = 20
FEW: Final = 4
REPEATS: Final = 3

# A signing key, a record and the id of its envelope.
Made = tuple[bytes, bytes, bytes]


@dataclass(frozen=True)
class Cost:
    """One table row: the time for 1 MiB of a record, relative to 1 MiB of TRANSFERs.

    Attributes:
        name: The kind, and the state that it runs against.
        taken: None if rejection is the worst case, or the record is only valid once.
        undone: None if rejection is the worst case.
        refused: None if execution is the worst case, as with the large states.
    """

    name: str
    taken: float | None
    undone: float | None
    refused: float | None

    @property
    def worst(self) -> float:
        return max(self.taken or 0, self.undone or 0, self.refused or 0)


# The rules version that introduced each of these variants.
_SINCE: Final = {
    "RESERVE under a mandate": 3,
    "EXTEND under a mandate": 3,
    "KEY RENEW": 5,
    "KEY RENEW of an AUDIT key": 5,
}
# The same signers as without a destination, but they write an extra table.
_CROSSING: Final = tuple(
    replace(row, name=f"{row.name} with a destination", make=make)
    for name, make in (
        ("RESERVE", authority_metering.reserve_crossing),
        ("CAPTURE", authority_metering.capture_crossing),
    )
    for row in ROWS
    if row.name == name
)
_SINCE.update((row.name, 3) for row in _CROSSING)


def costs(only: Collection[str] = ()) -> list[Cost]:
    """Measures all kinds, or the named ones, under their first rules version. Slowest first."""
    scale = cache(Scale.of)
    found = []
    for row in (*ROWS, *_CROSSING):
        if row.kind not in (Kind.UPGRADE, Kind.MEMBERS) and (not only or row.name in only):
            since = max(2, RECORD_TYPES[row.kind].SINCE, _SINCE.get(row.name, 0))
            found.append(scale(since).of_row(row))
    for kind, crowds in CROWDS.items():
        for name, meet in crowds.items():
            if not only or name in only:
                since = max(2, RECORD_TYPES[kind].SINCE)
                found.append(scale(since).of_crowd(name, meet))
    return sorted(found, key=lambda cost: cost.worst, reverse=True)


@dataclass(frozen=True)
class Scale:
    """Baseline times for a TRANSFER and for the overhead of small envelopes.

    Attributes:
        rules_version: Rules version of the ledgers to measure on.
        transfer_s: One TRANSFER in a large envelope.
        envelope_s: One envelope with a single rejected record, in a batch.
        atomic_s: The same for an ATOMIC envelope with two records.
    """

    rules_version: int
    transfer_s: float
    envelope_s: float
    atomic_s: float

    @classmethod
    def of(cls, rules_version: int) -> "Scale":
        world = Parties.on(KernelEngine, rules_version)
        key, bad = world.payer.key, _refused(world)
        transfer = raw.transfer(world.payer.account, world.payee.account, 1)

        def least(count: int, *records: bytes, atomic: bool = False) -> float:
            envelopes = (
                [world.book.envelope(key, *records, atomic=atomic) for _ in range(count)]
                for _ in range(4 * REPEATS)
            )
            return min(_seconds(world, each)[0] for each in envelopes) / count

        transfer_s = least(1, *[transfer] * SAMPLE) / SAMPLE
        return cls(
            rules_version, transfer_s, least(BATCH, bad), least(BATCH, bad, bad, atomic=True)
        )

    def of_row(self, row: Row) -> Cost:
        """Measures a row's record, with an authorised signer if there is one."""
        right = [each for each in SIGNERS if row.answer(*each) == Code.OK]
        party, scope = (right or SIGNERS)[0]
        world = Parties.on(KernelEngine, self.rules_version)

        def make() -> Made:
            key, principal = world.keys[party, scope], world.person(party).principal
            world.signer = Signed(world, party, scope, key, principal, world.book.new_id())
            record = row.make(world)
            return world.signer.key, record, world.signer.envelope_id

        taken = undone = None
        if right:
            # A rolled-back record can be reused, unless it contains an id derived from its
            # envelope's.
            undone = self._least(world, _repeated(world, make()), atomic=True)
            if undone is None:
                undone = self._least(world, make, atomic=True)
            assert undone is not None, row.name
            taken = self._least(world, make)
        key, record, _ = make()
        return Cost(row.name, taken, undone, self._many(world, key, record))

    def of_crowd(self, name: str, meet: Callable[[Parties], Meeting]) -> Cost:
        world = Parties.on(KernelEngine, self.rules_version)
        met = meet(world)
        if met.is_refused:
            return Cost(name, None, None, self._many(world, met.key, met.record))
        make = _repeated(world, (met.key, met.record, b""))
        undone = self._least(world, make, FEW, atomic=True)
        assert undone is not None, name
        once = self._each(world, make, 1)
        return Cost(name, self._least(world, make, FEW) or once, undone, None)

    def of_block(self, meet: Callable[[Parties], Meeting]) -> float:
        """Times a full block of rolled-back ATOMIC envelopes, relative to a block of TRANSFERs."""
        world = Parties.on(KernelEngine, self.rules_version)
        met = meet(world)
        records = (met.record, _refused(world))
        count = MIB // (ENVELOPE_PREFIX_BYTES + sum(map(len, records)))
        envelopes = [world.book.envelope(met.key, *records, atomic=True) for _ in range(count)]
        seconds, _ = _seconds(world, envelopes)
        return seconds / self.transfer_s * RECORD_BYTES / MIB

    def _least(
        self, world: Parties, make: Callable[[], Made], count: int = BATCH, *, atomic: bool = False
    ) -> float | None:
        """Returns the best of several attempts, or None if most records are invalid."""
        runs = (self._each(world, make, count, atomic=atomic) for _ in range(REPEATS))
        return min((times for times in runs if times is not None), default=None)

    def _each(
        self, world: Parties, make: Callable[[], Made], count: int, *, atomic: bool = False
    ) -> float | None:
        """Measures records that are each in their own envelope."""
        second = [_refused(world)] if atomic else []
        made = [make() for _ in range(count)]
        envelopes = [
            world.book.envelope(key, record, *second, envelope_id=envelope_id, atomic=atomic)
            for key, record, envelope_id in made
        ]
        seconds, codes = _seconds(world, envelopes)
        if 2 * codes.count(Code.ATOMIC_ABORTED if atomic else Code.OK) <= count:
            return None
        size = len(made[0][1]) + (ENVELOPE_PREFIX_BYTES + RECORD_BYTES if atomic else 0)
        alone = self.atomic_s if atomic else self.envelope_s
        return self._times(seconds / count - alone, size)

    def _many(self, world: Parties, key: bytes, record: bytes) -> float:
        count = min(SAMPLE, (MIB - ENVELOPE_PREFIX_BYTES) // len(record))
        envelopes = ([world.book.envelope(key, *[record] * count)] for _ in range(REPEATS))
        seconds = min(_seconds(world, each)[0] for each in envelopes)
        return self._times(seconds / count, len(record))

    def _times(self, seconds: float, size: int) -> float:
        return max(0.0, seconds) / self.transfer_s * RECORD_BYTES / size


def _repeated(world: Parties, made: Made) -> Callable[[], Made]:
    key, record, _ = made
    return lambda: (key, record, world.book.new_id())


def _refused(world: Parties) -> bytes:
    """Builds a record that is always rejected, at almost no cost."""
    return raw.transfer(world.payer.account, world.payer.account, 0)


def _seconds(world: Parties, envelopes: Sequence[raw.Envelope]) -> tuple[float, list[Code]]:
    """Returns the kernel's time for a block, and the first result of each envelope."""
    book = world.book
    block = raw.Block(book.now_ns, tuple(envelopes), book.rules_version)
    data = block.encode(book.genesis.ledger_id, book.next_sequence)
    cited = citations_of(book.engine.postings, data)
    started = process_time()
    applied = book.engine.kernel.apply(data, 1, cited)
    seconds = process_time() - started
    book.next_sequence += block.record_count
    book.now_ns += block.record_count + 1_000_000
    firsts = accumulate((each.record_count for each in envelopes[:-1]), initial=0)
    results = (applied.results[RESULT_BYTES * first :][:2] for first in firsts)
    return seconds, [Code(int.from_bytes(code, "little")) for code in results]


def table(all_costs: Sequence[Cost]) -> Iterator[str]:
    """Yields the full table for loadtests/README.md, line by line."""
    yield "| record | taken | undone | refused |"
    yield "|---|---|---|---|"
    for cost in all_costs:
        figures = (cost.taken, cost.undone, cost.refused)
        cells = ("" if each is None else f"{each:,.1f}" for each in figures)
        yield f"| {cost.name} | {' | '.join(cells)} |"


if __name__ == "__main__":
    print("\n".join(table(costs())))
