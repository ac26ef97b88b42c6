"""Replays the nodes' log with the executable specification."""

from collections import defaultdict
from dataclasses import dataclass

from tests.ageing.ledger import Ledger

from tallystick import Code, Kind
from tallystick_ledger.cited_payments import Postings
from tallystick_ledger.encoding.block import Block
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.spec import tables
from tallystick_ledger.spec.apply import apply_block
from tallystick_ledger.spec.digest import rows as all_rows
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import Row, Table


@dataclass(frozen=True)
class Logged:
    sequence: int
    envelope: Envelope
    principal: bytes


class Replay:
    """`deleted` has every row that has left the state, and `executed` the kinds that succeeded."""

    def __init__(self, ledger: Ledger) -> None:
        self.state = State.from_genesis(ledger.client.genesis)
        self.envelopes: list[Logged] = []
        self.executed: set[Kind] = set()
        self.deleted: dict[Table, list[Row]] = defaultdict(list)
        self._ledger = ledger
        self._postings = Postings()

    def catch_up(self, next_sequence: int = 0) -> None:
        """Applies the records before `next_sequence`, by default all that are committed."""
        rpc, state = self._ledger.rpc, self.state
        end = next_sequence or rpc("GetStatus", linearizable=True).next_sequence
        while state.next_sequence_number < end:
            for each in rpc("GetBlocks", first_sequence=state.next_sequence_number).blocks:
                if state.next_sequence_number < end:
                    self._apply(each.block)

    def rows(self, table: Table) -> list[Row]:
        return [row for row in all_rows(self.state) if row.TABLE is table]

    def _apply(self, block: bytes) -> None:
        state = self.state
        before = [(x, dict(x._rows)) for x in vars(state).values() if isinstance(x, tables.Table)]
        applied = apply_block(state, block, self._postings.of(block))
        self._postings.add(block, applied.results, applied.effects, applied.effect_counts)
        for table, rows in before:
            for row in (row for key, row in rows.items() if key not in table):
                self.deleted[row.TABLE].append(row)
        for envelope, result in zip(Block.parse(block).envelopes, applied.envelopes, strict=True):
            principal = state.keys[envelope.header.signer].principal
            self.envelopes.append(Logged(result.first_sequence, envelope, principal))
            self.executed |= {
                Kind(int.from_bytes(envelope.record(index)[:2], "little"))
                for index, each in enumerate(result.outcome.results)
                if each.code is Code.OK
            }
