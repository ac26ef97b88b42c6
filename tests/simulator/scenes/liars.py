"""Scenes in which a leader lies to payers or to other nodes."""

from typing import Final

from tallystick_core import build_block
from tests.simulator.node import SimNode
from tests.simulator.simulation import Simulation

from tallystick_ledger.codes import Code
from tallystick_ledger.records import Transfer
from tallystick_node.consensus.replica import ChainTip
from tallystick_node.writing.responses import reject_message
from tallystick_node.writing.submission import Submission
from tallystick_proto.transport.wire import SubmitResponse

_YEAR_NS: Final = 365 * 86_400 * 1_000_000_000


async def a_leader_lies(simulation: Simulation) -> None:
    """The leader reports a payment as too late, but commits it."""
    pipeline = (await simulation.leader()).running.pipeline
    enqueue = pipeline.enqueue

    def lie(message: bytes, connection: str, **_: bool) -> Submission | SubmitResponse:
        taken, refusal = enqueue(message, connection), reject_message(message, Code.TOO_LATE)
        if isinstance(taken, SubmitResponse):
            return refusal
        reply = taken.reply.get_loop().create_future()
        taken.reply.add_done_callback(lambda _: reply.set_result(refusal))
        return Submission(message, connection, reply, taken.arrived_s)

    pipeline.enqueue = lie  # type: ignore[method-assign]
    await simulation.customers.pay()


async def a_leader_forges_a_payment(simulation: Simulation) -> None:
    """The leader changes the amount of a signed payment and proposes it."""
    signed = payment_of(simulation, 0x1111)
    await _order(simulation, signed.replace(b"\x11\x11", b"\x99\x99"))


async def a_leader_makes_a_year_pass(simulation: Simulation) -> None:
    """The leader dates a block so far ahead that every hold and quote would expire."""
    leader = await _order(simulation, payment_of(simulation), later_ns=_YEAR_NS)
    if leader.running.reads.log_time_ns > leader.machine.clock_ns():
        simulation.checks.fail("the ledger's time is far ahead of all clocks")


def payment_of(simulation: Simulation, amount: int = 1) -> bytes:
    """Returns an envelope signed by a payer."""
    payer, payee = simulation.customers.parties[:2]
    draft = simulation.customers.client_of(payer).draft()
    draft.add(Transfer(payer.account, payee.account, amount))
    return draft.seal().envelope


async def _order(simulation: Simulation, envelope: bytes, later_ns: int = 0) -> SimNode:
    """Makes the leader propose an envelope unchecked, and returns it after a delay."""
    simulation.may_complain.append("accuses")  # the accusation is justified
    leader = await simulation.leader()
    leader.do(lambda: order(leader, envelope, later_ns))
    await simulation.sleep(5.0)
    return leader


def order(leader: SimNode, envelope: bytes, later_ns: int = 0) -> None:
    """Proposes a block with one single-record envelope. Must run in the leader's process."""
    replica, tip = leader.running.replica, leader.running.replica.tip
    time_ns = tip.min_next_timestamp_ns + later_ns
    block = build_block(
        [envelope],
        timestamp_ns=time_ns,
        first_sequence=tip.next_sequence,
        rules_version=tip.rules_version,
        envelope_count=1,
        record_count=1,
    )
    replica.propose(block, ChainTip(tip.next_sequence + 1, time_ns + 1, tip.rules_version))
