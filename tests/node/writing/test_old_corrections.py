"""A leader whose peers may delete old log refuses corrections of old records."""

import asyncio
from types import SimpleNamespace

import pytest
from tallystick_core import cited_sequences
from tests.node.pipeline_world import encoded
from tests.node.writing.scripted_leader import Rig, codes, payment, refunds, rig

from tallystick.results import split_results
from tallystick_cluster.funded_principals import fresh_id, sign_envelope
from tallystick_ledger.cited_payments import Citation
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import Amount
from tallystick_ledger.records import CorrectionReason, Dispute, DisputeAnswer, Refund, Transfer
from tallystick_ledger.results import decode_results
from tallystick_node import limits
from tallystick_node.errors import DamagedLogError
from tallystick_node.writing.old_corrections import OldCorrections

__all__ = ["rig"]  # a fixture
DAY_NS = 86_400 * 10**9


class Log:
    """The position of the applied log, and the first record of the last 91 days."""

    old = None

    def __init__(self, rig: Rig, horizon: int) -> None:
        self.horizon, self.asked = horizon, []
        self.reads = SimpleNamespace(log_time_ns=rig.now_ns, next_sequence=10**6)
        self.prefetcher = SimpleNamespace(
            is_needed=False, is_too_late=lambda *_: False, is_lost=lambda _: False
        )
        rig.pipeline.old_corrections = OldCorrections(rig.kernel, self, self.reads, self.prefetcher)

    def sequence_of_time(self, time_ns: int, _end: int) -> int:
        self.asked.append(time_ns)
        if not self.horizon:
            raise DamagedLogError("a damaged epoch")
        return self.horizon

    def move(self, horizon: int, days: float = 0.1) -> None:
        self.horizon = horizon
        self.reads.log_time_ns += int(days * DAY_NS)


def signed(rig: Rig, *records) -> bytes:
    key = rig.world.traffic.parties[0].key
    return sign_envelope(rig.world.genesis.ledger_id, key, fresh_id(), encoded(records))


def transfer(rig: Rig) -> Transfer:
    first, second, *_ = rig.world.traffic.parties
    return Transfer(first.account, second.account, Amount(1))


def results(answer) -> list[list[tuple[int, int]]]:
    rows = split_results(answer.outcomes, answer.results)
    return [[(x.code, x.detail) for x in decode_results(row[3] or b"")] for row in rows]


@pytest.mark.parametrize(
    "correction",
    [
        Refund(4, 1, CorrectionReason.OTHER),
        Dispute(4, 1, CorrectionReason.OTHER, deadline_ns=2 * 10**18),
        DisputeAnswer(4, 1),
    ],
    ids=lambda each: type(each).__name__,
)
async def test_whole_envelope_is_refused_and_the_others_are_paid(rig: Rig, correction) -> None:
    log, party = Log(rig, 5), rig.world.traffic.parties[1]
    old = signed(rig, transfer(rig), correction, transfer(rig))
    task = rig.submit(rig.envelope() + old + payment(rig, party, late=True) + rig.envelope() + b"x")
    await rig.proposed(1)
    assert old not in rig.log.blocks[1]
    rig.commit(1)
    answer = await task
    assert codes(answer) == [Code.OK, Code.OK, Code.TOO_LATE, Code.OK, Code.MALFORMED]
    aborted = (Code.ATOMIC_ABORTED, 1)
    assert results(answer)[1] == [aborted, (Code.CORRECTION_TOO_LATE, 0), aborted]
    assert results(answer)[0] == results(answer)[3] == [(Code.OK, 0)]
    assert 0 <= rig.now_ns - 91 * DAY_NS - log.asked[0] < limits.HORIZON_STEP_NS


async def test_many_recent_citations_do_not_hide_an_old_one(rig: Rig) -> None:
    Log(rig, 5)
    party = rig.world.traffic.parties[0]
    answer = await rig.submit(refunds(rig, party, range(304, 3, -1)))
    assert results(answer)[0][-1] == (Code.CORRECTION_TOO_LATE, 0)
    task = rig.submit(refunds(rig, party, range(5, 7)))
    await rig.proposed(1)
    assert len(cited_sequences(rig.log.blocks[1])) == 16
    task.cancel()


async def test_copy_in_flight_is_never_both_refused_and_paid(rig: Rig, monkeypatch) -> None:
    monkeypatch.setattr(limits, "HORIZON_STEP_NS", 1)
    log = Log(rig, 4)
    envelope = signed(rig, Refund(4, 1, CorrectionReason.OTHER), transfer(rig))
    first = rig.submit(envelope)
    await rig.proposed(1)
    log.move(5, days=1e-6)
    assert codes(await rig.submit(envelope, "c2")) == [Code.OVERLOADED]
    rig.pipeline.leadership_changed(leading=False)
    assert codes(await first) == [Code.UNAVAILABLE]
    rig.log.may_propose = False
    rig.pipeline.leadership_changed(leading=True)
    assert codes(await rig.submit(envelope, "c2")) == [Code.OVERLOADED]
    rig.log.may_propose = True
    other = signed(rig, Refund(4, 1, CorrectionReason.OTHER))
    assert results(await rig.submit(other)) == [[(Code.CORRECTION_TOO_LATE, 0)]]


async def test_copy_executed_during_verification_is_not_refused(rig: Rig, monkeypatch) -> None:
    monkeypatch.setattr(limits, "HORIZON_STEP_NS", 1)
    log = Log(rig, 4)
    envelope = signed(rig, Refund(4, 1, CorrectionReason.OTHER), transfer(rig))
    first = rig.submit(envelope)
    await rig.proposed(1)
    check = rig.verifier.check_batch

    async def check_slowly(*arguments, **options):
        admission = await check(*arguments, **options)
        rig.commit(1, citations=Citation(4).encode())
        await first
        log.move(5, days=1e-6)
        return admission

    monkeypatch.setattr(rig.verifier, "check_batch", check_slowly)
    assert codes(await rig.submit(envelope, "c2")) == [Code.OVERLOADED]
    monkeypatch.undo()
    assert codes(await rig.submit(envelope, "c2")) == [Code.DUPLICATE]


async def test_prefetch_that_expires_in_the_queue_delays_only_its_envelope(rig: Rig) -> None:
    log, party, asked = Log(rig, 1), rig.world.traffic.parties[0], asyncio.Event()
    log.sequence_of_time = lambda time_ns, _: 9 if time_ns > rig.now_ns - 2 * DAY_NS else 1
    log.prefetcher.is_needed, log.prefetcher.is_ready = True, lambda *_: asked.set() or True
    first = rig.submit(rig.envelope())
    await rig.proposed(1)
    queued = rig.submit(refunds(rig, party, range(4, 5)) + rig.envelope())
    await asked.wait()
    log.prefetcher.is_ready = lambda *_: False
    rig.commit(1)
    await rig.proposed(2)
    assert not cited_sequences(rig.log.blocks[2])
    rig.commit(2)
    assert codes(await first) + codes(await queued) == [Code.OK, Code.OVERLOADED, Code.OK]


async def test_loss_of_a_record_that_needs_no_prefetch_is_not_final(rig: Rig) -> None:
    prefetcher = Log(rig, 1).prefetcher
    prefetcher.is_needed = True
    prefetcher.is_lost = prefetcher.is_loss_final = lambda *_: True
    answer = await rig.submit(refunds(rig, rig.world.traffic.parties[0], range(4, 5)))
    assert (codes(answer), answer.needs_archive) == ([Code.OVERLOADED], True)


async def test_unreadable_log_delays_only_corrections_and_only_after_days(rig: Rig) -> None:
    log, party = Log(rig, 5), rig.world.traffic.parties[0]
    await rig.submit(refunds(rig, party, range(4, 5)))
    log.move(0, days=4)
    recent = rig.submit(refunds(rig, party, range(5, 6)))
    await rig.proposed(1)
    rig.commit(1, citations=Citation(5).encode())
    assert codes(await recent) == [Code.OK]
    log.move(0, days=2)
    task = rig.submit(refunds(rig, party, range(5, 6)) + rig.envelope())
    await rig.proposed(2)
    rig.commit(2)
    assert codes(await task) == [Code.OVERLOADED, Code.OK]
