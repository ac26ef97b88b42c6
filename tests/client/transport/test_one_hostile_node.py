"""One of three nodes lies about what it received, and the payer still pays exactly once.

The node keeps each envelope that it rejects, and submits it at the worst moment. The payer's
program only follows the advice in the SDK's errors.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest
from tests.client.conftest import Market
from tests.client.memory_network import in_memory
from tests.client.transport.hostile_node import liar, market, refusal

from tallystick import (
    OutcomeUnknown,
    Presence,
    Scope,
    Signer,
    SigningKey,
    TallystickError,
    errors,
    limits,
)
from tallystick.results import OUTCOME
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.ids import TimestampNs, id_time_ns
from tallystick_ledger.records import Transfer
from tallystick_ledger.results import Result
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb

pytestmark = in_memory

__all__ = ["market"]  # fixtures

YEAR_NS = 399 * 86_400 * 10**9


def ordered_in_vain(code: Code, sequence: int = 7) -> Callable[[bytes], wire.SubmitResponse]:
    def answer(_: bytes) -> wire.SubmitResponse:
        placed = OUTCOME.pack(Code.OK, 0, 1, sequence, 8 if sequence else 0)
        return wire.SubmitResponse(placed, Result(code).encode())

    return answer


async def pay_as_advised(market: Market, **options: Any) -> None:
    """Makes one payment, and retries only when the SDK says that it is safe."""
    for _ in range(5):
        try:
            await market.client.payments.transfer(
                market.payer_account, market.payee_account, 100, deadline_s=2, **options
            )
        except OutcomeUnknown as unknown:
            if await was_paid(market, unknown):
                return
        except TallystickError:
            continue
        else:
            return
    raise AssertionError("never paid")


async def was_paid(market: Market, unknown: OutcomeUnknown) -> bool:
    while True:
        info = await market.client.resolve(unknown)
        if info.presence is not Presence.NOT_YET:
            return info.receipt is not None and info.receipt.ok
        market.cluster.clock.advance_s(61)
        market.cluster.ledger.tick()


LIES = {code.name: refusal(code) for code in Code if 0 < code < 64} | {
    "TOO_LATE, a year ahead": refusal(Code.TOO_LATE, log_time_ns=2 * 10**18),
    "full": refusal(Code.OVERLOADED, storage_full=True),
    "its clock has jumped": refusal(Code.ID_IN_FUTURE, clock_jump_left_ms=500_000),
    "its jump ends soon": refusal(Code.ID_IN_FUTURE, clock_jump_left_ms=1),
    "the day is used up": refusal(Code.OVERLOADED, retry_after_ms=7_200_000),
    "INSUFFICIENT_FUNDS": ordered_in_vain(Code.INSUFFICIENT_FUNDS),
    "KEY_REVOKED": ordered_in_vain(Code.KEY_REVOKED, sequence=0),
    "CORRECTION_TOO_LATE": ordered_in_vain(Code.CORRECTION_TOO_LATE, sequence=0),
    "EXPIRED": lambda _: wire.SubmitResponse(
        OUTCOME.pack(Code.EXPIRED, 0, 1, 7, 8), Result(Code.EXPIRED).encode()
    ),
}


@pytest.mark.parametrize("orders_at_once", [False, True], ids=["later", "at once"])
@pytest.mark.parametrize("lie", LIES.values(), ids=LIES)
async def test_payer_pays_once_for_every_false_response(
    market: Market, lie: Callable[[bytes], wire.SubmitResponse], orders_at_once: bool
) -> None:
    node = liar(market)
    node.lies, node.orders_at_once = [lie] * 5, orders_at_once
    await pay_as_advised(market)
    assert node.kept
    node.order_all()
    market.cluster.clock.now_ns += YEAR_NS
    node.order_all()
    row = market.cluster.ledger.state.accounts[market.payee_account]
    assert row.credits_posted == 100


@pytest.mark.parametrize("off_s", [-40, 120], ids=["slow clock", "fast clock"])
@pytest.mark.parametrize("name", ["TOO_LATE", "INSUFFICIENT_FUNDS", "KEY_REVOKED", "EXPIRED"])
async def test_client_with_clock_skew_does_not_trust_a_false_rejection(
    market: Market, name: str, off_s: int
) -> None:
    """Honest nodes then reject the query, because its token is expired or not yet valid."""
    clock = market.cluster.clock
    market.surroundings = replace(market.surroundings, now_ns=lambda: clock() + off_s * 10**9)
    liar(market).lies = [LIES[name]] * 5
    async with market.new_client() as client:
        with suppress(OutcomeUnknown):  # a definite rejection would fail the test here
            await client.payments.transfer(
                market.payer_account, market.payee_account, 100, deadline_s=1
            )


async def test_rebuilt_envelope_pays_once(market: Market) -> None:
    """Log time really is ahead, and the liar reports the second envelope as late too."""
    ledger, node = market.cluster.ledger, liar(market)
    ledger.state.min_timestamp_ns = TimestampNs(market.cluster.clock() + 3_600 * 10**9)
    node.lies = [refusal(Code.TOO_LATE)] * 5
    await market.client.payments.transfer(market.payer_account, market.payee_account, 100)
    assert len({Envelope.parse(each).header.envelope_id for each in node.kept}) == 2
    node.order_all()
    assert ledger.state.accounts[market.payee_account].credits_posted == 100


async def test_rejection_is_confirmed_without_waiting_for_a_slow_node(market: Market) -> None:
    liar(market).is_silent = True
    async with market.new_client(attempt_timeout_s=60) as client, asyncio.timeout(30):
        for _ in range(3):
            with pytest.raises(errors.InsufficientFunds) as caught:
                await client.payments.transfer(market.payer_account, market.payee_account, 10**9)
            assert not isinstance(caught.value, OutcomeUnknown)


async def test_hostile_node_cannot_advance_envelope_timestamps(market: Market) -> None:
    """The liar claims that the ledger is a year ahead, which would keep an envelope valid."""
    node, clock = liar(market), market.cluster.clock
    node.time_lie_ns = YEAR_NS
    node.lies = [refusal(Code.TOO_LATE, log_time_ns=clock() + YEAR_NS)]
    await market.client.payments.transfer(market.payer_account, market.payee_account, 100)
    for message in [*node.messages, *market.cluster.nodes[1].messages]:
        assert id_time_ns(Envelope.parse(message).header.envelope_id) <= clock()
    assert market.client._connection.time_in(0) < clock() + 1_000_000


@pytest.mark.parametrize("lie", [Presence.NEVER, Presence.NOT_YOURS])
async def test_resolve_needs_a_second_node_to_confirm_non_payment(
    market: Market, lie: Presence
) -> None:
    """`resolve` queries the liar first, and believes it only if another node agrees."""
    node = liar(market)
    node.envelope_lie = pb.GetEnvelopeResponse(
        presence=pb.GetEnvelopeResponse.Presence.Value(lie.name)
    )
    draft = market.client.draft()
    draft.add(Transfer(market.payer_account, market.payee_account, 100))
    stored = draft.seal()
    by_id = stored.envelope_id, stored.principal
    for ordered, presence in ((False, Presence.NOT_YET), (True, Presence.FOUND)):
        if ordered:
            market.cluster.ledger.submit(stored.envelope)
        assert (await market.client.resolve(stored)).presence is not lie
        info = await market.client.get_envelope(by_id[0], principal=by_id[1])
        assert info.presence is not lie
        market.client._connection.pool.on_failure(market.client._connection.pool.target)
        assert (await market.client.resolve(stored)).presence is presence
        market.client._connection.pool._target = 0


async def test_hostile_node_cannot_block_resolve_through_other_nodes(market: Market) -> None:
    """The liar acts like a lagging node that does not know the key yet."""
    liar(market).denies = True
    pool = market.client._connection.pool
    draft = market.client.draft()
    draft.add(Transfer(market.payer_account, market.payee_account, 100))
    stored = draft.seal()
    assert (await market.client.resolve(stored)).presence is Presence.NOT_YET
    market.cluster.ledger.submit(stored.envelope)
    assert (await market.client.resolve(stored)).presence is Presence.FOUND
    late = market.client.draft()
    late.add(Transfer(market.payer_account, market.payee_account, 100))
    never = late.seal()
    market.cluster.clock.advance_s(61)
    market.cluster.ledger.tick()
    assert (await market.client.resolve(never)).presence is Presence.NEVER
    pool.on_failure(pool.target)  # an honest node is queried first, and then all nodes
    assert (await market.client.resolve(never)).presence is Presence.NEVER


async def test_key_denied_by_all_nodes_raises_access_denied(market: Market) -> None:
    draft = market.client.draft()
    draft.add(Transfer(market.payer_account, market.payee_account, 100))
    with pytest.raises(errors.AccessDenied):
        await market.client.resolve(draft.seal(), signer=market.payee)


async def test_unconfirmed_rejection_on_a_stream_raises_outcome_unknown(market: Market) -> None:
    node = liar(market)
    node.lies, node.orders_at_once = [ordered_in_vain(Code.INSUFFICIENT_FUNDS)], True
    draft = market.client.draft()
    draft.add(Transfer(market.payer_account, market.payee_account, 100))
    async with market.client.stream() as stream:
        with pytest.raises(OutcomeUnknown, match="no other node confirmed"):
            await (await stream.send(draft.seal().envelope))


async def test_genuine_rejection_costs_one_read_of_each_other_node(market: Market) -> None:
    """A successful payment needs no extra query."""
    others = market.cluster.nodes[1:]
    await market.client.payments.transfer(market.payer_account, market.payee_account, 100)
    assert [node.reads for node in market.cluster.nodes] == [0, 0, 0]
    with pytest.raises(errors.InsufficientFunds):
        await market.client.payments.transfer(market.payer_account, market.payee_account, 10**9)
    assert [node.reads for node in market.cluster.nodes] in ([1, 0, 0], [0, 0, 1], [1, 0, 1])
    await others[1].stop()
    with pytest.raises(errors.InsufficientFunds):  # a dead node causes no delay
        await market.client.payments.transfer(market.payer_account, market.payee_account, 10**9)


async def test_hostile_node_cannot_falsify_unit_decimals(market: Market) -> None:
    """Otherwise `12.50 TOKEN` would mean a different amount."""
    reader = market.client._connection.reader
    honest = reader.ask_once

    async def ask_once(address: str, *question: Any, **options: Any) -> Any:
        answer = await honest(address, *question, **options)
        if address == liar(market).address:
            rows = bytearray(answer.records)
            # byte 6 of the record; the symbol starts at byte 24
            rows[rows.index(b"TOKEN") - 18] = 9
            answer.records = bytes(rows)
        return answer

    reader.ask_once = ask_once  # type: ignore[method-assign]
    told = await market.client.units.registered(market.unit)
    assert told is not None
    assert (told.symbol, told.exponent) == ("TOKEN", 3)


async def test_a_node_cannot_confirm_itself_at_a_second_address(market: Market) -> None:
    node = liar(market)
    await (alias := replace(node, port=0, lies=[refusal(Code.TOO_LATE)])).start()
    node.lies = [refusal(Code.NOT_LEADER, leader=wire.LeaderHint(1, alias.address))]
    node.envelope_lie = alias.envelope_lie = pb.GetEnvelopeResponse(presence="NEVER")
    await market.client.payments.transfer(*market.accounts, 100, deadline_s=5)
    assert not alias.lies


async def test_refusal_of_an_old_correction_is_typed_but_unconfirmed(market: Market) -> None:
    liar(market).lies = [ordered_in_vain(Code.CORRECTION_TOO_LATE, sequence=0)]
    with pytest.raises(errors.CorrectionTooLate) as caught:
        await market.client.payments.refund(1, 5)
    assert isinstance(caught.value, OutcomeUnknown)


async def test_read_is_signed_again_after_the_clock_steps_forward(market: Market) -> None:
    node, clock = liar(market), market.cluster.clock
    client = market.new_client(endpoints=market.cluster.endpoints[:1])
    sign, tokens = client._connection.reader._read_token, []

    def sign_before_a_step(*arguments):
        tokens.append(sign(*arguments))
        clock.advance_s(300 if len(tokens) == 1 else 0)
        return tokens[-1]

    client._connection.reader._read_token = sign_before_a_step
    async with client:
        assert await client.accounts.get_many([market.payer_account])
    assert len(tokens) == 2
    assert node.reads


async def test_a_refusal_is_checked_after_the_program_dropped_its_key(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "MAX_RECENT_KEYS", 1)
    draft = market.client.draft(Signer(SigningKey(market.payee.key.seed), market.payee.principal))
    draft.add(Transfer(market.payee_account, market.payer_account, 1))
    envelope = draft.seal().envelope
    draft = market.client.draft(market.payer)  # drops the first key, and evicts it
    liar(market).lies.append(ordered_in_vain(Code.ACCOUNT_FROZEN))
    assert (await market.client.submit(envelope))[0].code == Code.INSUFFICIENT_FUNDS
    assert liar(market).kept == [envelope]


async def test_a_refusal_is_confirmed_although_the_last_used_key_is_revoked(market: Market) -> None:
    client, agent = market.client, Signer(SigningKey(b"g" * 32), market.payer.principal)
    accounts = market.payer_account, market.payee_account
    await client.keys.add(agent.key, Scope.SPEND)
    await client.payments.transfer(*accounts, 1, signer=agent)
    await client.keys.revoke(agent.public_key)
    first = await client.payments.transfer(*accounts, 5)
    with pytest.raises(errors.InsufficientFunds) as refused:
        await client.payments.transfer(*accounts, 10**30)
    assert not isinstance(refused.value, OutcomeUnknown)
    unknown = OutcomeUnknown(b"", first.envelope_id, market.payer.principal, TimestampNs(0))
    assert (await client.resolve(unknown)).presence is Presence.FOUND
