"""Tests the leader's write path against a real kernel, with only Raft scripted.

`ScriptedLog` accepts proposals and commits them when the test says so. This makes every ordering
reachable: group commit, lost leadership, rejected proposals, and duplicate or invalid envelopes.
"""

import asyncio
import os
import time
from dataclasses import replace

import pytest
from tallystick_core import cited_sequences
from tests.cluster.random_transfers import RandomTransfers
from tests.node.pipeline_world import apply, make_world
from tests.node.writing.scripted_leader import (
    DAILY_BYTES,
    HINT,
    Rig,
    codes,
    payment,
    refunds,
    rig,
)

from tallystick import errors
from tallystick.results import Receipt, outcome_of
from tallystick_cluster.funded_principals import fresh_id, sign_envelope
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.ids import TimestampNs
from tallystick_ledger.limits import MAX_CITED_RECORDS
from tallystick_ledger.records import (
    Key,
    KeyOperation,
    Scope,
)
from tallystick_ledger.signing.keys import SigningKey, prove_possession
from tallystick_ledger.state_rows import KeyRow, Table
from tallystick_node.consensus.replica import CommittedEntry
from tallystick_node.limits import (
    BULK_ENTRIES_IN_FLIGHT,
    MAX_BLOCK_BODY_BYTES,
    MAX_CONNECTION_BYTES,
    MAX_STRIKES,
)
from tallystick_node.writing import group_commit as company_module
from tallystick_node.writing.responses import OUTCOME

__all__ = ["rig"]  # fixtures


async def test_single_message_is_proposed_immediately_and_answered_after_apply(
    rig: Rig,
) -> None:
    before = rig.log.tip.next_sequence
    task = rig.submit(rig.envelope())
    await rig.proposed(1)
    assert not task.done(), "proposed is not committed"
    rig.commit(1)
    answer = await task
    assert codes(answer) == [Code.OK]
    assert OUTCOME.unpack(answer.outcomes)[2:4] == (1, before)
    assert answer.results == b""


async def test_messages_arriving_during_uncommitted_block_are_batched(rig: Rig) -> None:
    first = rig.submit(rig.envelope())
    await rig.proposed(1)
    rest = [rig.submit(rig.envelope(), f"c{number}") for number in range(20)]
    async with asyncio.timeout(30):  # until all are verified
        while len(rig.pipeline._ready) < len(rest):  # noqa: ASYNC110 - nobody tells the test
            await asyncio.sleep(0.001)
    assert len(rig.log.blocks) == 1, "at most one small uncommitted block"
    rig.commit(1)
    await rig.proposed(2)
    rig.commit(2)
    answers = await asyncio.gather(first, *rest)
    assert {code for answer in answers for code in codes(answer)} == {Code.OK}
    sequences = sorted(OUTCOME.unpack(answer.outcomes)[3] for answer in answers)
    assert sequences == list(range(sequences[0], sequences[0] + 21))


async def test_messages_awaiting_group_commit_are_verified_in_batches(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    # must not expire on a slow machine
    monkeypatch.setattr(company_module, "UNCOMMITTED_WAIT_S", 30.0)
    envelopes = [rig.envelope() for _ in range(60)]
    company = [rig.submit(each, f"c{n % 20}") for n, each in enumerate(envelopes[:20])]
    await rig.proposed(1)
    for number, each in enumerate(envelopes[20:]):  # in separate event loop iterations
        company.append(rig.submit(each, f"c{number % 20}"))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
    index = 0
    while not all(task.done() for task in company):
        index += 1
        await rig.proposed(index)
        rig.commit(index)
        for _ in range(10):  # let the responses arrive
            await asyncio.sleep(0)
    # Normally two, unless the machine stalled for longer than the group-commit wait.
    assert len(rig.verifier.batches) <= 6


async def test_invalid_message_is_rejected_while_commits_stall(rig: Rig) -> None:
    for number in range(20):
        rig.submit(rig.envelope(), f"c{number}")
    await rig.proposed(1)
    bad = bytearray(rig.envelope())
    bad[130] ^= 1
    answer = await asyncio.wait_for(rig.submit(bytes(bad), "bad"), 30)
    assert codes(answer) == [Code.BAD_SIGNATURE]
    assert len(rig.log.blocks) == 1


async def test_cancelled_caller_does_not_block_others(rig: Rig) -> None:
    rig.log.room = 0
    stays = rig.submit(rig.envelope())
    await asyncio.sleep(0.002)
    goes = rig.submit(rig.envelope(), "c2")
    await asyncio.sleep(0)
    rig.log.room = 10
    goes.cancel()
    await rig.proposed(1)
    rig.commit(1)
    assert codes(await stays) == [Code.OK]


@pytest.mark.thorough
async def test_bulk_blocks_are_pipelined_up_to_in_flight_limit(rig: Rig) -> None:
    rig.pipeline._group_commit.pacer.record_throughput(MAX_BLOCK_BODY_BYTES, 0.1, 0)
    tasks = [rig.submit(message_of(rig), f"c{n}") for n in range(BULK_ENTRIES_IN_FLIGHT + 2)]
    await rig.proposed(BULK_ENTRIES_IN_FLIGHT)
    await asyncio.sleep(0.05)
    assert len(rig.log.blocks) == BULK_ENTRIES_IN_FLIGHT
    for index in range(1, BULK_ENTRIES_IN_FLIGHT + 3):
        await rig.proposed(index)
        rig.commit(index)
    for answer in await asyncio.gather(*tasks):
        assert set(codes(answer)) == {Code.OK}


def message_of(rig: Rig) -> bytes:
    message = b"".join(rig.envelope() for _ in range(2_000))
    rig.now_ns = time.time_ns()  # building them takes seconds, and ids carry a timestamp
    return message


async def test_one_signer_cannot_monopolize_block_citation_limit(rig: Rig) -> None:
    """One signer corrects thousands of records, and another's refund still gets its turn."""
    greedy, modest = rig.world.traffic.parties[:2]
    paid = rig.submit(message_of(rig))
    await rig.proposed(1)
    rig.commit(1)
    await paid
    greedy_ones = [
        refunds(rig, greedy, range(at, at + MAX_CITED_RECORDS))
        for at in range(1, 7 * MAX_CITED_RECORDS, MAX_CITED_RECORDS)
    ]
    tasks = [rig.submit(message, f"c{number}") for number, message in enumerate(greedy_ones)]
    await rig.proposed(2)
    refund = refunds(rig, modest, range(1_900, 1_901))
    tasks.append(rig.submit(refund, "modest"))
    async with asyncio.timeout(30):
        while True:
            is_ordered = any(refund in block for block in rig.log.blocks.values())
            if is_ordered or rig.pipeline._ready.queued_bytes(modest.principal):
                break
            await asyncio.sleep(0.001)
    for index in range(2, 10):
        await rig.proposed(index)
        rig.pipeline.on_committed([CommittedEntry(index, rig.log.term, b"")])
    del rig.log.blocks[1]
    cited = [len(cited_sequences(block)) // 8 for block in rig.log.blocks.values()]
    assert sorted(cited) == [1, *[MAX_CITED_RECORDS] * 7]
    (its,) = [index for index, block in rig.log.blocks.items() if refund in block]
    assert its <= 3 + BULK_ENTRIES_IN_FLIGHT
    for task in tasks:
        task.cancel()


async def test_queued_bytes_are_charged_only_to_verified_signer(rig: Rig) -> None:
    victim, greedy = rig.world.traffic.parties[:2]
    rig.log.room = 0
    message = payment(rig, victim, late=True) + payment(rig, greedy) + payment(rig, greedy)
    task = rig.submit(message)
    async with asyncio.timeout(30):
        while not rig.pipeline._ready:  # noqa: ASYNC110 - nobody tells the test
            await asyncio.sleep(0.001)
    assert rig.pipeline._ready.queued_bytes(victim.principal) == 0
    assert rig.pipeline._ready.queued_bytes(greedy.principal) == 2 * len(message) // 3
    task.cancel()


async def test_daily_write_quota_throttles_only_the_exceeding_principal(rig: Rig) -> None:
    greedy, modest = rig.world.traffic.parties[:2]
    first = rig.submit(payment(rig, greedy))
    await rig.proposed(1)
    block = rig.log.blocks[1]
    rig.commit(1)
    await first
    for _ in range(DAILY_BYTES // (len(block) - 64) + 1):
        rig.budget.charge(block)
    task = rig.submit(payment(rig, greedy) + payment(rig, modest))
    await rig.proposed(2)
    rig.commit(2)
    answer = await task
    assert codes(answer) == [Code.OVERLOADED, Code.OK]
    assert 0 < answer.retry_after_ms < 2_000  # 384 bytes at 64 MiB a day take half a second
    rig.now_s += answer.retry_after_ms / 1000
    again = rig.submit(payment(rig, greedy))
    await rig.proposed(3)
    again.cancel()


async def test_owner_key_can_write_after_daily_quota_is_exhausted(rig: Rig) -> None:
    """Otherwise the stolen key could not be revoked."""
    victim = rig.world.traffic.parties[0]
    first = rig.submit(payment(rig, victim))
    await rig.proposed(1)
    block = rig.log.blocks[1]
    rig.commit(1)
    await first
    envelope = Envelope.parse(block[64:])
    key, size = envelope.header.signer, len(envelope.data)
    for _ in range(DAILY_BYTES // size + 1):
        rig.budget.charge(block)
    principal = KeyRow.decode(rig.kernel.row(Table.KEY, key) or b"").principal
    assert rig.budget.wait_s(principal, size) > 0
    assert rig.budget.wait_s(principal, size, b"another key".ljust(32)) > 0
    assert rig.budget.wait_s(principal, DAILY_BYTES // 8, key) > 0
    again = rig.submit(payment(rig, victim))
    await rig.proposed(2)
    again.cancel()


async def test_revoked_key_is_rejected_without_log_write(rig: Rig) -> None:
    party = rig.world.traffic.parties[0]
    key, ledger_id = SigningKey(os.urandom(32)), rig.world.genesis.ledger_id
    proof = prove_possession(key, ledger_id, party.principal)
    for operation, scope, possession in (
        (KeyOperation.ADD, Scope.SPEND, proof),
        (KeyOperation.REVOKE, None, bytes(64)),
    ):
        record = Key(
            operation=operation,
            scope=scope,
            key=key.public_key,
            principal=party.principal,
            until_ns=TimestampNs(0),
            possession=possession,
        )
        apply(rig.kernel, sign_envelope(ledger_id, party.key, fresh_id(), record.encode(b"")), 1)
    answer = await rig.submit(payment(rig, replace(party, key=key)))
    assert OUTCOME.unpack(answer.outcomes) == (Code.OK, 0, 1, 0, 0, 0)
    settled = outcome_of(fresh_id(), Code.OK, 1, (0, 0), answer.results)
    assert isinstance(settled, Receipt)
    with pytest.raises(errors.KeyRefused, match="KEY_REVOKED"):
        settled.require_ok()
    assert not rig.log.blocks


async def test_one_bad_signature_among_good_ones_is_refused_alone(rig: Rig) -> None:
    envelopes = [bytearray(rig.envelope()) for _ in range(50)]
    envelopes[17][192] ^= 1
    task = rig.submit(b"".join(envelopes))
    await rig.proposed(1)
    rig.commit(1)
    answer = await task
    assert codes(answer) == [Code.OK] * 17 + [Code.BAD_SIGNATURE] + [Code.OK] * 32


async def test_a_repeated_envelope_gets_its_first_outcome_again(rig: Rig) -> None:
    envelope = rig.envelope()
    first_task = rig.submit(envelope)
    await rig.proposed(1)
    rig.commit(1)
    first = await first_task
    again = await rig.submit(envelope)
    assert codes(again) == [Code.DUPLICATE]
    assert OUTCOME.unpack(again.outcomes)[2:] == OUTCOME.unpack(first.outcomes)[2:]
    assert len(rig.log.blocks) == 1, "it is not ordered again"


async def test_the_same_envelope_twice_in_flight_is_executed_once(rig: Rig) -> None:
    envelope, other = rig.envelope(), rig.envelope()
    tasks = [rig.submit(envelope, "c1"), rig.submit(other + envelope, "c2")]
    await rig.proposed(1)
    rig.commit(1)
    committed = 1
    async with asyncio.timeout(30):
        while not all(task.done() for task in tasks):
            if len(rig.log.blocks) > committed:
                committed += 1
                rig.commit(committed)
            await asyncio.sleep(0.001)
    answers = await asyncio.gather(*tasks)
    outcome = OUTCOME.unpack(answers[0].outcomes)
    repeated = OUTCOME.unpack(answers[1].outcomes[OUTCOME.size :])
    assert {outcome[0], repeated[0]} == {Code.OK, Code.DUPLICATE}
    assert outcome[2:] == repeated[2:]


async def test_ids_in_future_only_by_local_clock_get_not_leader(rig: Rig) -> None:
    rig.now_ns -= 15 * 10**9
    message = rig.envelope() + rig.envelope()
    assert codes(await rig.submit(message)) == [Code.ID_IN_FUTURE] * 2
    rig.others_take_until_ns = time.time_ns() + 5 * 10**9
    assert codes(await rig.submit(message)) == [Code.NOT_LEADER] * 2


async def test_leadership_loss_fails_in_flight_messages_as_unavailable(
    rig: Rig,
) -> None:
    tasks = [rig.submit(rig.envelope()) for _ in range(3)]
    await rig.proposed(1)
    late = rig.submit(rig.envelope())
    await asyncio.sleep(0.01)
    rig.pipeline.leadership_changed(leading=False)
    answers = await asyncio.gather(*tasks, late)
    assert {code for answer in answers for code in codes(answer)} == {Code.UNAVAILABLE}
    rig.commit(1)
    refused = await rig.submit(rig.envelope())
    assert codes(refused) == [Code.NOT_LEADER]
    assert refused.leader == HINT


async def test_entry_overwritten_by_new_leader_returns_unavailable(rig: Rig) -> None:
    task = rig.submit(rig.envelope())
    await rig.proposed(1)
    rig.pipeline.on_applied(1, rig.log.term + 1, None)
    assert codes(await task) == [Code.UNAVAILABLE]


async def test_rejected_proposal_requeues_messages_in_order(rig: Rig) -> None:
    rig.log.room = 0
    payer = rig.world.traffic.parties[0]
    envelopes = [rig.envelope() for _ in range(40)]
    own = [each for each in envelopes if each[48:80] == payer.key.public_key]
    assert len(own) > 1
    tasks = [rig.submit(each) for each in own]
    await asyncio.sleep(0.03)
    assert not rig.log.blocks
    rig.log.room = 10
    await rig.proposed(1)
    rig.commit(1)
    answers = await asyncio.gather(*tasks)
    sequences = [OUTCOME.unpack(answer.outcomes)[3] for answer in answers]
    assert sequences == sorted(sequences)


async def test_sizes_are_checked_before_any_work(rig: Rig) -> None:
    assert codes(await rig.submit(b"")) == [Code.MALFORMED]
    large = await rig.submit(bytes(MAX_BLOCK_BODY_BYTES + 1))
    assert set(codes(large)) == {Code.TOO_LARGE}
    assert codes(await rig.submit(os.urandom(500))) == [Code.MALFORMED]


async def test_rejected_envelopes_are_counted_by_code(rig: Rig) -> None:
    await rig.submit(b"")  # rejected at once
    await rig.submit(bytes(500))  # rejected by admission
    task = rig.submit(rig.envelope())
    await rig.proposed(1)
    rig.commit(1)
    assert codes(await task) == [Code.OK]
    rig.pipeline.leadership_changed(leading=False)
    await rig.submit(rig.envelope() + rig.envelope() + rig.envelope())
    counts = [
        rig.registry.get_sample_value("tallystick_rejected_envelopes_total", {"code": code})
        for code in ("MALFORMED", "NOT_LEADER", "OVERLOADED", "OK")
    ]
    assert counts == [2, 3, 0, None]


async def test_connection_over_quota_gets_retry_after(rig: Rig) -> None:
    rig.pipeline.leadership_changed(leading=True)
    rig.log.may_propose = False
    message = message_of(rig)
    tasks = [rig.submit(message) for _ in range(MAX_CONNECTION_BYTES // len(message))]
    await asyncio.sleep(0)
    refused = await rig.submit(message)
    assert set(codes(refused)) == {Code.OVERLOADED}
    assert refused.retry_after_ms > 0
    other = rig.submit(rig.envelope(), "c2")
    await asyncio.sleep(0)
    assert not other.done(), "another connection is not concerned"
    rig.pipeline.leadership_changed(leading=False)
    await asyncio.gather(*tasks, other)


async def test_a_full_disk_refuses_clients_and_not_the_node_itself(rig: Rig) -> None:
    rig.storage_full = True
    refused = await rig.submit(rig.envelope())
    assert codes(refused) == [Code.OVERLOADED]
    assert refused.storage_full
    assert refused.retry_after_ms > 0
    own = rig.submit(rig.envelope(), connection="")
    await rig.proposed(1)
    rig.commit(1)
    assert codes(await own) == [Code.OK]


async def test_duplicate_gets_original_outcome_on_full_disk(rig: Rig) -> None:
    message = rig.envelope()
    first = rig.submit(message)
    await rig.proposed(1)
    rig.commit(1)
    assert codes(await first) == [Code.OK]
    rig.storage_full = True
    assert codes(await rig.submit(message)) == [Code.DUPLICATE]


async def test_bad_signatures_ban_only_the_sending_connection(rig: Rig) -> None:
    for _ in range(MAX_STRIKES):
        bad = bytearray(rig.envelope())
        bad[192] ^= 1
        assert codes(await rig.submit(bytes(bad), "bad")) == [Code.BAD_SIGNATURE]
    assert rig.pipeline.is_blocked("bad")
    assert not rig.pipeline.is_blocked("c1")


def test_fixture_provides_traffic_and_accounts() -> None:
    world = make_world()
    assert isinstance(world.traffic, RandomTransfers)
    assert world.kernel.status().accounts > 0
