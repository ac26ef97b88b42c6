"""Tests which messages the leader verifies on its event loop, blocking it."""

import asyncio
import os
import threading

import pytest
from tests.node.applying.workers import noting
from tests.node.writing.scripted_leader import Rig, codes, rig

from tallystick_cluster.funded_principals import fresh_id, sign_envelope
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import TimestampNs
from tallystick_ledger.records import Key, KeyOperation, Scope
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.limits import FAST_PATH_VERIFY_BYTES, SMALL_VERIFY_BYTES

__all__ = ["rig"]


async def test_batch_is_verified_on_loop_only_for_known_connections_when_idle(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    on_loop: list[bool] = []
    monkeypatch.setattr(rig.verifier, "_verify", noting(on_loop, rig.verifier._verify))

    async def verified(*connections: str, count: int = 8) -> list[bool]:
        """Returns whether each batch was verified on the loop. Future ids prevent sequencing."""
        messages = [b"".join(rig.envelope() for _ in range(count)) for _ in connections]
        await asyncio.gather(*map(rig.submit, messages, connections))
        return [on_loop.pop(0) for _ in tuple(on_loop)]

    rig.now_ns -= 3_600_000_000_000
    for name in ("known", "also known"):
        rig.pipeline.connections.mark_trusted(name)
    assert await verified("known", "also known") == [True]
    assert await verified("known", count=FAST_PATH_VERIFY_BYTES // 384 + 1) == [False]
    assert await verified("new") == [False]
    assert await verified("known", "new", "also known") == [False, False, True]


async def is_ordered_at_once(rig: Rig, message: bytes, connection: str) -> bool:
    """Submits as a direct connection does, and returns whether the fast path was taken."""
    before = len(rig.log.blocks)
    taken = rig.pipeline.enqueue(message, connection, fast_path=True)
    is_ordered = len(rig.log.blocks) > before
    await rig.proposed(before + 1)
    rig.commit(before + 1)
    assert set(codes(await taken.reply)) == {Code.OK}
    return is_ordered


async def test_only_single_small_message_from_known_connection_takes_fast_path(rig: Rig) -> None:
    assert not await is_ordered_at_once(rig, rig.envelope(), "c1")  # a new connection
    assert await is_ordered_at_once(rig, rig.envelope(), "c1")
    large = b"".join(rig.envelope() for _ in range(SMALL_VERIFY_BYTES // 384 + 1))
    assert not await is_ordered_at_once(rig, large, "c1")
    two = [rig.submit(rig.envelope()) for _ in range(2)]
    await rig.proposed(4)
    rig.commit(4)
    await asyncio.gather(*two)
    assert not await is_ordered_at_once(rig, rig.envelope(), "c1")  # the other sender may return
    assert await is_ordered_at_once(rig, rig.envelope(), "c1")


async def test_burst_of_rejected_messages_is_verified_in_batches(rig: Rig) -> None:
    rig.pipeline.connections.mark_trusted("c1")
    rig.storage_full = True
    taken = [rig.pipeline.enqueue(rig.envelope(), "c1", fast_path=True) for _ in range(3)]
    assert rig.verifier.batches == [1]
    answers = await asyncio.gather(*(each.reply for each in taken))
    assert [codes(each) for each in answers] == [[Code.OVERLOADED]] * 3
    assert rig.verifier.batches == [1, 2]


async def test_no_message_overtakes_one_that_is_being_verified(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig.pipeline.connections.mark_trusted("c1")
    began, may_end, verify = threading.Event(), threading.Event(), rig.verifier._verify

    def verify_slowly(*arguments: object) -> None:
        began.set()
        assert threading.current_thread() is threading.main_thread() or may_end.wait(10)
        verify(*arguments)

    monkeypatch.setattr(rig.verifier, "_verify", verify_slowly)
    large = b"".join(rig.envelope() for _ in range(FAST_PATH_VERIFY_BYTES // 384 + 1))
    first = rig.pipeline.enqueue(large, "c1", fast_path=True)
    assert await asyncio.to_thread(began.wait, 10)
    rig.pipeline.enqueue(rig.envelope(), "c1", fast_path=True)
    may_end.set()
    await rig.proposed(1)
    rig.commit(1)
    assert first.reply.done()


async def test_key_registrations_are_verified_off_event_loop(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    on_loop: list[bool] = []
    monkeypatch.setattr(rig.verifier, "_verify", noting(on_loop, rig.verifier._verify))
    party, key = rig.world.traffic.parties[0], SigningKey(os.urandom(32))
    unproved = Key(
        operation=KeyOperation.ADD,
        scope=Scope.SPEND,
        key=key.public_key,
        principal=party.principal,
        until_ns=TimestampNs(0),
        possession=key.sign(b"something else"),
    )
    message = sign_envelope(
        rig.world.genesis.ledger_id, party.key, fresh_id(), unproved.encode(b"") * 250
    )
    rig.pipeline.connections.mark_trusted("known")
    assert codes(await rig.submit(message, "known")) == [Code.BAD_POSSESSION]
    assert on_loop == [False]
