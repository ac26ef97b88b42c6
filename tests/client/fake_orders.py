"""State reads and pending proposals for fake nodes, served from the specification's state."""

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, TypeVar

from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.records import Upgrade, decode
from tallystick_ledger.rules import FOURTH
from tallystick_ledger.spec import State
from tallystick_ledger.spec.proposals import is_approved_in_office, operator_quorum, operators
from tallystick_node.reading.powers import read_powers
from tallystick_proto.v1 import ledger_pb2 as pb

if TYPE_CHECKING:
    from tests.client.fake_ledger import FakeLedger

Answer = TypeVar("Answer")


class FakeReads:
    """The part of `Reads` that the real services use. The state is always current."""

    def __init__(self, ledger: "FakeLedger") -> None:
        self._ledger = ledger

    @property
    def next_sequence(self) -> int:
        return self._ledger.state.next_sequence_number

    def next_sequence_before(self, age_s: float) -> int:
        """Counts a block as applied at its timestamp."""
        at_ns = self._ledger.clock() - int(age_s * 1e9)
        later = (each.first_sequence for each in self._ledger.log if each.timestamp_ns >= at_ns)
        return next(later, self.next_sequence)

    async def run(self, _party: bytes, read: Callable[[], Answer]) -> Answer:
        return read()

    async def wait_for_state(self, **_: object) -> None:
        """Returns immediately."""

    async def read_consistently(
        self, _party: bytes, _row_count: int, read: Callable[[], Answer]
    ) -> tuple[Answer, int]:
        return read(), self._ledger.state.next_sequence_number


def orders_of(ledger: "FakeLedger") -> pb.GetOrdersResponse:
    """Returns all proposals, oldest first."""
    state = ledger.state
    answer = pb.GetOrdersResponse(
        next_sequence=state.next_sequence_number, operator_quorum=operator_quorum(state)
    )
    present = operators(state)
    for row in sorted(state.orders, key=lambda each: each.proposed_at):
        entry = ledger.find_record(row.proposed_at)
        assert entry is not None
        index = row.proposed_at - entry.first_sequence
        record = Envelope.parse(entry.envelope).record_with_conts(index)
        signers = tuple(each for each in row.signers if each in present)
        answer.orders.add(row=replace(row, signers=signers).encode(), record=bytes(record))
    return answer


def powers_of(ledger: "FakeLedger") -> pb.Powers:
    return read_powers(ledger.rows, ledger.genesis.ledger_id)


def upgrade_in(envelope: bytes, state: State) -> int:
    """Returns the rules version that an envelope upgrades to, or 0 if it is not an upgrade."""
    genesis, version = state.genesis, state.rules.version + 1
    if version >= FOURTH:
        return version if is_approved_in_office(state, Envelope.parse(envelope), version) else 0
    record = decode(next(Envelope.parse(envelope).heads()).data)
    is_approved = isinstance(record, Upgrade) and record.is_approved(
        genesis.ledger_id, genesis.operators, genesis.operator_quorum
    )
    return record.version if is_approved else 0


async def name_lost(_: pb.NameLostRequest, __: object) -> pb.NameLostResponse:
    """Accepts any request, since a fake leader waits for no other node."""
    return pb.NameLostResponse()
