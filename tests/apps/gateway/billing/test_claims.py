"""A late capture costs a customer its own part, and its claim ends without the seller's help.

Each hold is for 100, and each call costs 60. The ledger has rules version 4, under which no grant
pays a late capture, and a payee can raise one. `test_late_grants.py` has the newest rules.
"""

import asyncio
import itertools
from collections import Counter
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest
from tests.apps.gateway.billing.late_calls import EXPIRED_S, USED, Story

from tallystick import (
    ConnectionFailed,
    LimitOf,
    ProtocolError,
    Scope,
    Signer,
    SigningKey,
)
from tallystick_gateway import limits
from tallystick_gateway.billing.hold_journal import OpenHold
from tallystick_gateway.billing.late_captures import LateCapture, grants_share
from tallystick_gateway.billing.payer import ProviderState, read_claims
from tallystick_gateway.customers.claims import Claims
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_ledger.spec.grant_shares import split

RULES_VERSION = 4


@pytest.fixture
def story(worker):
    return Story(worker)


def test_the_share_is_what_the_ledger_takes_from_grants():
    for reserved in ([], [100], [33], [33, 33], [7, 50, 43]):
        for cost in (0, 1, 59, 100, 130):
            assert grants_share(cost, reserved, 100) == sum(split(min(cost, 100), reserved, 100))


@pytest.mark.parametrize(
    ("ratio", "balance", "left"),
    [("1", 0, 0), ("1", 25, 25), ("1", 70, 70), ("0.25", 45, 0), ("0.25", 50, 5), ("", 70, 10)],
)
async def test_the_customer_pays_only_its_own_part_once(story, worker, ratio, balance, left):
    hold = await story.late_call(ratio, balance)
    assert (story.balance, story.owed, worker.journaled) == (left, 0, {})
    worker.holds = worker.new_holds()  # as after a crash just before the journal's last line
    worker.holds.journal.add(hold.id, OpenHold(worker.client.now_ns() - EXPIRED_S * 10**9))
    worker.holds.journal.record(hold.id, USED)
    worker.holds.settlement.recover([worker.own], {})
    await worker.finish_tasks()
    await worker.claims.settle_all()
    assert (story.balance, worker.claims.unsettled, worker.uncharged) == (left, {}, [])


async def test_a_release_that_old_rules_refuse_is_not_repeated(story, worker):
    (hold,) = await story.expired_holds("", 0)
    records = len(worker.ledger.log)
    await hold.settle(None)
    await worker.finish_tasks()
    assert (len(worker.ledger.log) - records, worker.journaled) == (1, {})


async def test_a_slow_but_timely_capture_returns_nothing(story, worker):
    await story.grant("0.25")
    hold, before = await worker.reserve(), story.balance
    worker.pass_time(800)
    await hold.settle(USED)
    assert (await worker.earned(), before - story.balance) == ((60, 0), 45)


@pytest.mark.parametrize(("funds", "left"), [(34, None), (35, 0), (49, 14), (50, 15), (99, 64)])
async def test_a_managed_customer_pays_its_own_part_when_it_can(story, worker, funds, left):
    story.register()
    await story.late_call("0.25", 10)
    assert (story.owed, await story.problems()) == (50, ["CLAIM_AWAITS_FUNDS"])
    await story.set_balance(funds)
    other = Claims(story.client, worker.database, {worker.own.account: worker.own}.get)
    await asyncio.gather(worker.claims.settle_all(), other.settle_all())
    await other.settle_all()
    assert (story.balance, story.owed) == ((funds, 50) if left is None else (left, 0))
    assert bool(other.unsettled) == (left is None)


async def test_nothing_is_waived_after_a_refused_payment(story, worker):
    story.register()
    await story.late_call("0.25", 10)
    await story.set_balance(35)
    worker.before(story.client.claims, "pay", lambda: story.set_balance(0))
    await worker.claims.settle_all()
    assert (story.balance, story.owed, len(worker.claims.unsettled)) == (0, 50, 1)


async def test_a_grants_expiry_in_the_captures_record_is_no_payment(story, worker):
    await story.grant("0.25")
    hold, before = await worker.reserve(), story.balance
    worker.pass_time(EXPIRED_S)
    await hold.settle(USED)
    await worker.finish_tasks()
    assert (await worker.earned(), before - story.balance) == ((45, 0), 45)


async def test_the_first_call_after_a_top_up_pays_the_claim(story, worker, monkeypatch):
    monkeypatch.setattr(limits, "REFUSAL_CACHE_S", 0)
    story.register()
    await story.late_call("", 0)
    assert "add funds" in await story.refusal()
    await story.set_balance(160)
    worker.holds = worker.new_holds("another worker")
    await worker.reserve()
    assert (story.balance, story.owed) == (100, 0)


async def test_one_calls_refund_pays_the_claim_of_another(story, worker):
    story.register()
    for hold in await story.expired_holds("0.5", 60, count=2):
        await hold.settle(USED)
    await worker.finish_tasks()
    assert await worker.claims.clear(worker.payer, worker.own)
    assert (story.balance, story.owed) == (0, 0)


async def test_a_call_waits_for_a_claim_that_is_about_to_be_waived(story, worker, monkeypatch):
    (hold,) = await story.expired_holds("1", 0)
    note, has_asked = Claims.note, asyncio.Event()

    async def delayed(*arguments):
        await has_asked.wait()
        await note(*arguments)

    monkeypatch.setattr(Claims, "note", delayed)
    await hold.settle(USED)
    worker.before(worker.claims, "_settle_account", None, has_asked.set)
    await worker.reserve()


async def test_an_unmanaged_customer_pays_by_itself_and_then_gets_the_share(story, worker):
    story.register(is_managed=False)
    hold = await story.late_call("0.25", 10)
    await story.set_balance(50)
    await worker.claims.settle_all()
    assert (story.owed, await story.problems()) == (50, ["CLAIM_OPEN"])
    for reader in (worker.payer.signer, None):
        assert [
            x.rest for x in await read_claims(story.client, story.account, reader, [worker.own])
        ] == [50]
        assert not await read_claims(story.client, story.account, reader, [worker.joined])
        assert not await read_claims(story.client, b"another account!", reader, [worker.own])
    await story.client.claims.pay(hold.id, 50, story.account)
    worker.pass_time(4_000)  # the ledger prunes the hold and the claim
    await story.client.accounts.open(worker.market.unit)
    await worker.claims.settle_all()
    assert (story.balance, await story.problems()) == (15, [])


async def test_a_joined_provider_is_paid_its_cost_and_waives_nothing(story, worker):
    story.register()
    await story.late_call("1", 0, worker.joined)
    assert (story.owed, await story.problems()) == (60, ["CLAIM_AWAITS_FUNDS"])
    await story.set_balance(70)
    await worker.claims.settle_all()
    assert (story.balance, await worker.earned()) == (10, (0, 60))


@pytest.mark.parametrize("is_hub_first", [False, True])
async def test_a_claim_that_a_provider_has_raised_is_listed_and_not_paid(
    story, worker, is_hub_first
):
    story.register()
    (hold,) = await story.expired_holds("", 0, worker.joined)
    steps = [
        lambda: story.client.holds.capture_usage(
            hold.id, "input=50", final=True, signer=worker.joined.signer
        ),
        lambda: hold.settle(USED),
    ]
    for step in reversed(steps) if is_hub_first else steps:
        await step()
        await worker.finish_tasks()
    await story.set_balance(500)
    worker.pass_time(limits.CLAIM_WAIT_S)
    assert not await worker.claims.clear(worker.payer, worker.joined)
    assert (story.balance, await story.problems()) == (500, ["PROVIDER_CLAIM_OPEN"])
    await story.client.claims.waive(hold.id, signer=worker.joined.signer)
    assert (await worker.claims.clear(worker.payer, worker.joined), await story.problems()) == (
        True,
        [],
    )


@pytest.mark.parametrize(("tokens", "is_overcharge"), [(30, False), (50, True)])
async def test_a_provider_cannot_keep_more_than_the_cost_of_an_expired_hold(
    story, worker, tokens, is_overcharge
):
    (hold,) = await story.expired_holds("", 500, worker.joined)
    await story.client.holds.capture_usage(
        hold.id, f"input={tokens}", final=True, signer=worker.joined.signer
    )
    charge = await hold.settle(USED)
    await worker.finish_tasks()
    assert (charge.amount, story.balance, worker.uncharged) == (60, 440, [])
    assert (ProviderState.OVERCHARGED in worker.joined.state) == is_overcharge


async def with_meter_key(worker, daily_limit):
    """Gives the gateway a METER key, whose waivers and refunds have a limit."""
    key, owner = SigningKey(b"\x77" * 32), worker.own.signer
    await worker.client.keys.add(key, Scope.METER, signer=owner)
    of = LimitOf.key(key.public_key)
    await worker.client.limits.set(of, worker.market.unit, daily_limit, signer=owner)
    worker.own.signer = Signer(key, owner.principal)
    return owner


async def test_the_sellers_own_capture_by_hand_is_not_the_gateways(story, worker):
    story.register()
    owner = await with_meter_key(worker, 999)
    (hold,) = await story.expired_holds("1", 0)
    await story.client.holds.capture_usage(hold.id, USED.usage, final=True, signer=owner)
    await hold.settle(USED)
    await worker.finish_tasks()
    assert (story.owed, await story.problems()) == (60, ["CLAIM_OPEN"])


@pytest.mark.parametrize(("balance", "problem"), [(0, "WAIVER_REFUSED"), (60, "REFUND_REFUSED")])
@pytest.mark.parametrize("is_by_hand", [False, True])
async def test_a_refusal_is_listed_until_its_cure(story, worker, balance, problem, is_by_hand):
    owner = await with_meter_key(worker, 59)
    hold = await story.late_call("1", balance)
    records = len(worker.ledger.log)
    await worker.claims.settle_all()
    assert (await story.problems(), len(worker.ledger.log)) == ([problem], records)
    if is_by_hand and balance:
        (refusal,) = worker.claims.refusals.values()
        await story.client.payments.refund(refusal.receipt, refusal.amount, signer=owner)
    elif is_by_hand:
        await story.client.claims.waive(hold.id, signer=owner)
    else:
        of = LimitOf.key(worker.own.signer.public_key)
        await story.client.limits.set(of, worker.market.unit, 999, signer=owner)
        worker.pass_time(limits.CLAIM_RETRY_S)
    await worker.claims.settle_all()
    assert (story.balance, story.owed, await story.problems()) == (balance, 0, [])


async def test_a_late_capture_stays_in_the_journal_until_it_is_stored(story, worker, monkeypatch):
    (hold,) = await story.expired_holds("1", 70)
    stuck = asyncio.Event()

    async def hang():
        stuck.set()
        await asyncio.Event().wait()

    worker.before(
        worker.claims, "note", ConnectionFailed("Down."), DatabaseUnavailable("Gone."), hang
    )
    await hold.settle(USED)
    await stuck.wait()
    monkeypatch.setattr(limits, "CLOSE_WAIT_S", 0)
    await worker.holds.settlement.close()
    for _ in range(2):  # the ledger prunes the hold
        worker.pass_time(4_000)
        await story.client.accounts.open(worker.market.unit)
    worker.holds = worker.new_holds()
    worker.holds.settlement.recover([worker.own], {})
    assert (await worker.earned(), story.balance, worker.uncharged) == ((0, 0), 70, [])


async def test_nothing_is_refunded_for_a_capture_that_a_restore_has_lost(story, worker):
    await story.late_call("", 70)
    lost = LateCapture(b"h" * 16, story.account, worker.own.account, 0, 60, 0, 60)
    (capture, *_) = (
        await story.client.history.page(worker.own.account, signer=worker.own.signer)
    ).records
    await worker.claims.note(replace(lost, time_ns=capture.timestamp_ns))
    assert (story.balance, worker.claims.unsettled) == (10, {})


async def test_a_share_that_was_refunded_by_hand_is_not_returned_again(story, worker):
    owner = await with_meter_key(worker, 14)
    await story.late_call("0.25", 60)
    (refusal,) = worker.claims.refusals.values()
    await story.client.payments.refund(refusal.receipt, refusal.amount, signer=owner)
    of = LimitOf.key(worker.own.signer.public_key)
    await story.client.limits.set(of, worker.market.unit, 999, signer=owner)
    worker.pass_time(limits.CLAIM_RETRY_S)
    await worker.claims.settle_all()
    assert (story.balance, worker.claims.unsettled) == (15, {})


@pytest.mark.parametrize("cause", ["own key", "unknown capture", "raised"])
async def test_funds_are_not_advised_for_a_claim_that_they_would_not_end(story, worker, cause):
    story.register(is_managed=cause != "own key")
    first, second = await story.expired_holds("", 0, worker.joined, count=2)
    for hold in (first,) if cause == "unknown capture" else (first, second):
        await hold.settle(USED)
    await worker.finish_tasks()
    if cause != "own key":
        signer = worker.joined.signer
        await story.client.holds.capture_usage(second.id, "input=50", final=True, signer=signer)
    worker.pass_time(limits.CLAIM_WAIT_S)
    assert "add funds" not in await story.refusal(worker.joined)


def count_reads(worker, monkeypatch):
    """Counts the requests for balances and rows, and the records in pages of history."""
    counts = Counter()
    for name, method in (("accounts", "get"), ("rows", "get"), ("history", "page")):
        real = getattr(owner := type(getattr(worker.client, name)), method)

        async def counted(*arguments, name=name, real=real, **options):
            found = await real(*arguments, **options)
            counts[name] += len(found.records) if name == "history" else 1
            return found

        monkeypatch.setattr(owner, method, counted)
    return counts


async def test_a_round_reads_unpayable_claims_and_the_balance_once(story, worker, monkeypatch):
    story.register()
    for hold in await story.expired_holds("0.25", 0, count=6):
        await hold.settle(USED)
    await worker.finish_tasks()
    reads = count_reads(worker, monkeypatch)
    await worker.claims.settle_all()
    assert (reads, story.owed) == ({"rows": 1, "accounts": 1}, 360)
    await story.set_balance(2 * 45 + 44)  # each refund of 15 is needed for the next claim
    await worker.claims.settle_all()
    assert (story.balance, story.owed) == (44, 240)


async def test_a_claims_payments_are_found_without_reading_the_others(story, worker, monkeypatch):
    story.register(is_managed=False)
    holds = await story.expired_holds("0.25", 0, count=8)
    for hold in holds:
        await hold.settle(USED)
    await worker.finish_tasks()
    await story.set_balance(7 * 60)
    await story.client.claims.waive(holds[0].id, signer=worker.own.signer)
    for hold, amount in itertools.product(holds[1:], (50, 10)):
        await story.client.claims.pay(hold.id, amount, story.account)
    reads = count_reads(worker, monkeypatch)
    await worker.claims.settle_all()
    assert (story.balance, worker.claims.unsettled) == (7 * 15, {})
    assert reads["history"] <= 8 + 7 * 4  # each capture, and one short page for each paid claim


async def test_the_list_sums_up_the_claims_that_it_leaves_out(story, worker, monkeypatch):
    monkeypatch.setattr(limits, "MAX_LISTED_PROBLEMS", 1)
    story.register(is_managed=False)
    joined = [await worker.reserve(payee=worker.joined) for _ in range(2)]
    for hold in (*await story.expired_holds("", 0, count=4), *joined):
        await hold.settle(USED)
    await worker.finish_tasks()
    assert await story.problems() == ["CLAIM_OPEN", "CLAIMS_LEFT_OUT", "PROVIDER_CLAIMS_LEFT_OUT"]
    left_out = [(each.values["count"], each.values["amount"]) for each in story.listed[1:]]
    assert left_out == [("3", "0.18 TOKEN"), ("2", "0.12 TOKEN")]
    for each in await story.client.claims(signer=worker.own.signer):
        if each.claim != joined[0].id:
            await story.client.claims.waive(each.claim, signer=worker.own.signer)
    assert await story.problems() == ["PROVIDER_CLAIM_OPEN"]


@pytest.mark.parametrize("meanwhile", ["waived", "raised", "paid in part"])
async def test_a_claim_is_read_again_before_it_is_paid(story, worker, meanwhile):
    story.register()
    hold, signer = await story.late_call("", 0, worker.joined), worker.joined.signer
    await story.set_balance(500)
    steps = {
        "waived": lambda: story.client.claims.waive(hold.id, signer=signer),
        "raised": lambda: raise_claim(story, hold),
        "paid in part": lambda: story.client.claims.pay(hold.id, 10, story.account),
    }
    worker.before(worker.claims, "_read_claim", steps[meanwhile])
    await worker.claims.settle_all()
    expected = {"waived": (500, 0, 0), "raised": (500, 100, 1), "paid in part": (440, 0, 0)}
    assert (story.balance, story.owed, len(worker.claims.unsettled)) == expected[meanwhile]


async def raise_claim(story, hold):
    """Lets the provider capture 100 instead of 60, while the customer has nothing."""
    balance, signer = story.balance, hold.payee.signer
    await story.set_balance(0)
    await story.client.holds.capture_usage(hold.id, "input=50", final=True, signer=signer)
    await story.set_balance(balance)


async def test_the_balance_is_read_again_after_a_payment(story, worker):
    story.register()
    for hold in await story.expired_holds("", 0, count=2):
        await hold.settle(USED)
    await worker.finish_tasks()
    await story.set_balance(70)
    await worker.claims.settle_all()
    assert (story.balance, await story.problems()) == (10, ["CLAIM_AWAITS_FUNDS"])


async def test_a_later_refund_pays_an_earlier_claim_in_the_same_round(story, worker):
    story.register()
    worker.before(worker.client.payments, "refund", ConnectionFailed("Down."))
    for hold in await story.expired_holds("0.5", 60, count=2):
        await hold.settle(USED)
        await worker.finish_tasks()
    worker.claims.unsettled = dict(reversed(worker.claims.unsettled.items()))
    await worker.claims.settle_all()
    assert (story.balance, story.owed) == (0, 0)


async def test_a_call_settles_only_its_own_payers_claims(story, worker):
    story.register()
    await story.late_call("", 0)
    await story.set_balance(60)
    other = replace(worker.payer, account=(await story.client.accounts.open(worker.market.unit)).id)
    read = AsyncMock(wraps=worker.claims._read_claims)
    worker.claims._read_claims = read
    assert await worker.claims.clear(other, worker.own)
    assert ([*read.call_args.args[0]], story.owed) == ([], 60)


async def test_funds_are_no_longer_advised_once_the_claim_is_raised(story, worker, monkeypatch):
    monkeypatch.setattr(limits, "REFUSAL_CACHE_S", 0)
    story.register()
    hold = await story.late_call("", 0, worker.joined)
    assert "add funds" in await story.refusal(worker.joined)
    await raise_claim(story, hold)
    assert "add funds" not in await story.refusal(worker.joined)


@pytest.mark.parametrize("obstacle", ["frozen", "revoked", "refused"])
async def test_no_payment_is_sent_that_cannot_succeed(story, worker, obstacle):
    story.register()
    await story.late_call("", 0, worker.joined)
    await story.set_balance(60)
    if obstacle == "frozen":
        await story.client.accounts.freeze(story.account)
    elif obstacle == "revoked":
        worker.joined.state |= ProviderState.KEY_REVOKED
    else:
        await story.client.accounts.freeze(worker.joined.account, signer=worker.joined.signer)
        await worker.claims.settle_all()
    records = len(worker.ledger.log)
    await worker.claims.settle_all()
    assert (story.owed, len(worker.ledger.log)) == (60, records)


async def test_a_claim_stays_unsettled_if_its_share_cannot_be_waived(story, worker):
    story.register()
    await with_meter_key(worker, 14)
    await story.late_call("0.25", 0)
    await story.set_balance(45)
    for _ in range(2):
        await worker.claims.settle_all()
    assert (story.balance, story.owed, len(worker.claims.unsettled)) == (0, 15, 1)


@pytest.mark.parametrize(
    ("fails", "error", "owed"),
    [
        ("_end_claim", ProtocolError("Malformed."), 60),
        ("_end_claim", ConnectionFailed("Down."), 120),
        ("_read_claims", ProtocolError("Malformed."), 120),
    ],
)
async def test_only_an_outage_ends_a_round(story, worker, caplog, fails, error, owed):
    story.register()
    for hold in await story.expired_holds("", 0, count=2):
        await hold.settle(USED)
    await worker.finish_tasks()
    await story.set_balance(120)
    worker.before(worker.claims, fails, error)
    await worker.claims.settle_all()
    assert (story.owed, "Cannot settle" in caplog.text) == (owed, not error.retryable)


async def test_a_claim_is_new_for_five_seconds(story, worker):
    await story.late_call("", 0)
    (claim,) = worker.ledger.state.claims
    for seconds, is_new in ((4, True), (2, False)):
        worker.pass_time(seconds)
        assert worker.claims.is_new(claim) == is_new


async def test_what_the_seller_has_captured_beyond_the_call_is_not_refunded(story, worker):
    story.register(is_managed=False)
    hold = await story.late_call("0.25", 0)
    await raise_claim(story, hold)
    await story.set_balance(100)
    await story.client.claims.pay(hold.id, 100, story.account)
    await worker.claims.settle_all()
    assert story.balance == 15


async def test_the_expiry_of_another_hold_is_no_share_and_no_payment(story, worker):
    story.register(is_managed=False)
    await story.grant("0.25")
    await worker.reserve()
    worker.pass_time(EXPIRED_S)  # the next RESERVE's record has that hold's expiry
    hold = await story.late_call("", 0)
    await story.set_balance(50)
    await story.client.claims.pay(hold.id, 50, story.account)
    other = await story.client.accounts.open(worker.market.unit)
    await story.client.units.issue(worker.market.unit, other.id, 100)
    await story.client.holds.reserve(other.id, worker.own.account, 100)
    await story.set_balance(10)
    worker.pass_time(EXPIRED_S)  # and so has the next payment's
    await story.client.claims.pay(hold.id, 10, story.account)
    await worker.claims.settle_all()
    assert story.balance == 15
