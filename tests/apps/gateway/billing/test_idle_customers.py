"""A worker keeps nothing for a customer that has stopped calling."""

import asyncio
import weakref

import pytest

from tallystick import Signer, SigningKey
from tallystick import limits as sdk_limits
from tallystick.keys.signers import Signers
from tallystick_gateway import limits
from tallystick_gateway.billing.funds_wait_queue import WaitQueue
from tallystick_gateway.isolation.fairness import CpuBudget


async def test_a_wait_queue_ends_with_its_last_call_and_hold():
    queue, loop = WaitQueue(), asyncio.get_running_loop()
    created, failed = loop.create_future(), loop.create_future()
    created.set_result(None)
    failed.set_exception(OSError("broken"))
    await queue.reserve(b"ann", lambda: created, 1, spender=1, amount=1, key=b"key")
    for account in (b"ann", b"bob"):
        with pytest.raises(OSError, match="broken"):
            await queue.reserve(account, lambda: failed, 1, spender=2, amount=1, key=b"other")
    assert queue._accounts.keys() == {b"ann", b"key"}
    queue.hold_ended(b"ann", b"key")
    assert not queue._accounts


def test_the_cpu_budget_keeps_only_parties_in_debt(monkeypatch):
    monkeypatch.setattr(limits, "PARSE_BURST_S", 0)
    budget = CpuBudget()
    for party, busy_s in {"busy": 1_000, "idle": 0, "latest": 0}.items():
        budget.charge(party, busy_s)
    assert budget._ready_at.keys() == {"busy", "latest"}


def test_the_sdk_keeps_only_keys_that_are_recent_or_in_use(monkeypatch):
    monkeypatch.setattr(sdk_limits, "MAX_RECENT_KEYS", 2)
    signers = Signers(bytes(32), None, None, None)

    def use(number):
        return signers.get(Signer(SigningKey(bytes([number]) * 32), bytes([number]) * 16))

    in_use = use(1)
    dropped = [weakref.ref(use(each).key) for each in (2, 3, 4)]
    assert [each() is not None for each in dropped] == [False, True, True]
    assert signers.key_to_read(None, in_use.principal) is in_use.key
    assert signers.principal_of(in_use.public_key) == in_use.principal
    for each in (1, 5, 6):  # a copy of the key replaces it, and is forgotten
        use(each)
    signers.recall(in_use.key, in_use.principal)
    assert signers.key_of(in_use.public_key) is in_use.key
