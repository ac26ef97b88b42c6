"""Each hold ends once, through outages, crashes and a provider's own captures."""

import asyncio
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from tests.apps.gateway.billing.worker import used
from tests.apps.gateway.conftest import PRICES

from tallystick import (
    AccessDenied,
    CaptureSource,
    Code,
    ConnectionFailed,
    Overrun,
    TallystickError,
    UnknownKey,
)
from tallystick_gateway import limits
from tallystick_gateway.billing.hold_journal import Journal, OpenHold
from tallystick_gateway.billing.past_captures import PastCaptures, read_late_amount
from tallystick_gateway.billing.payer import ProviderState
from tallystick_gateway.billing.pricing import RoutePrices
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.runtime.recovery import recover

USED = used("input=10,output=5")  # which costs 60
DOWN, UNKNOWN_KEY = ConnectionFailed("Down."), UnknownKey(Code.UNKNOWN_SIGNER)
SELLING, REVOKED = ProviderState.SELLING, ProviderState.KEY_REVOKED


async def restart(worker, *, is_first=True, is_remote=False, payees=None):
    worker.holds, payees = worker.new_holds(), payees or [worker.own, worker.joined]
    database = SimpleNamespace(directory=worker.directory, is_remote=is_remote)
    await recover(worker.client, worker.holds, payees, database, is_first=is_first, releases=False)


async def capture(worker, hold, usage="input=10", *, final=True):
    holds, signer = worker.client.holds, worker.own.signer
    return (await holds.capture_usage(hold.id, usage, final=final, signer=signer)).receipt


async def expire(worker):
    worker.pass_time(1_000)
    await worker.client.accounts.open(worker.market.unit)  # a block, which expires the holds


async def prune(worker):
    for _ in range(2):  # an open hold first expires
        worker.pass_time(4_000)
        await worker.client.accounts.open(worker.market.unit)


async def test_a_charge_is_retried_unless_a_joined_provider_has_revoked_its_key(worker):
    for payee, error, state in (
        (worker.own, DOWN, SELLING),
        (worker.own, UNKNOWN_KEY, SELLING),
        (worker.joined, DOWN, SELLING),
        (worker.joined, UNKNOWN_KEY, REVOKED),
        (worker.joined, DOWN, REVOKED),
    ):
        await worker.holds.health._reachable.wait()
        hold = await worker.reserve(payee=payee)
        worker.before(worker.client.holds, "capture", error)
        assert (await hold.settle(USED)).amount == 60
        await worker.finish_tasks()
        assert (payee.state, hold.id in worker.uncharged) == (state, state is REVOKED)
        assert worker.ledger.state.holds[hold.id].captured == (0 if state is REVOKED else 60)
    assert (worker.journaled, worker.holds.settlement.uncharged) == ({}, 2)


@pytest.mark.parametrize("is_stuck", [False, True])
async def test_a_shutdown_finishes_a_charge_or_leaves_it_to_the_next_start(
    worker, monkeypatch, is_stuck
):
    monkeypatch.setattr(limits, "RECEIPT_WAIT_S", 0)
    monkeypatch.setattr(limits, "CLOSE_WAIT_S", 0 if is_stuck else 60)
    worker.before(worker.client.holds, "capture", asyncio.Event().wait if is_stuck else DOWN)
    assert (await (await worker.reserve()).settle(USED)).amount == 60
    await worker.holds.settlement.close()
    assert [each.used for each in worker.journaled.values()] == [USED] * is_stuck
    await restart(worker)
    assert await worker.earned() == (60, 0)


async def test_unpriced_usage_is_released_and_stored_despite_a_database_outage(worker):
    worker.pricing = await worker.publish({"input": 2, "output_above_50": 8})
    crashed, settled = await worker.reserve(), await worker.reserve()
    store = AsyncMock(side_effect=[DatabaseUnavailable("Gone."), None])
    worker.holds.settlement._store_uncharged = store
    crashed.record(USED)
    assert (await settled.settle(USED)).amount == 0
    await worker.finish_tasks()
    assert (store.await_count, [*worker.journaled]) == (2, [crashed.id])
    await restart(worker)
    assert (await worker.earned(), worker.uncharged) == ((0, 0), [crashed.id])


async def test_a_restart_charges_each_journal_to_its_payees_at_their_prices(worker):
    first = await worker.reserve()
    first.record(used("cache_read=10,output=1"))
    first.record_more(2)
    route, worker.holds = RoutePrices.of("m", PRICES), worker.new_holds("journal-1")
    worker.pricing = (await worker.quotes(route)).pricing(route, worker.payer.principal, 5_000)
    second = await worker.reserve(payee=worker.joined)
    second.record(USED)
    second.record_more(1)
    await restart(worker)
    assert (await worker.earned(), worker.uncharged) == ((44, 34), [])
    assert not (worker.directory / "journal-1").exists()


async def test_a_restart_charges_the_whole_hold_for_usage_above_it(worker):
    (await worker.reserve(50)).record(USED)
    await restart(worker)
    assert (await worker.earned(), worker.uncharged) == ((50, 0), [])


async def test_power_cuts_do_not_charge_late_calls_again(worker):
    path = worker.directory / "journal"
    for _ in range(3):
        worker.holds.journal.record((await worker.reserve()).id, used("input=3,output=5"))
    on_disk = path.read_text()
    worker.pass_time(1_000)
    for _ in range(2):
        path.write_text(on_disk)
        await restart(worker)
        assert await worker.earned() == (3 * 46, 0)


async def test_a_call_of_a_forgotten_provider_is_stored_as_uncharged(worker):
    hold = await worker.reserve(payee=worker.joined)
    hold.record(USED)
    await restart(worker, payees=[worker.own])
    await worker.finish_tasks()
    assert (worker.uncharged, worker.journaled) == ([hold.id], {})


async def test_only_the_first_worker_of_a_single_machine_releases_orphans(worker):
    client, own, customer = worker.client, worker.own, worker.payer.account
    await client.units.issue(worker.market.unit, own.account, 7)
    await client.holds.reserve(own.account, customer, 7, signer=own.signer)  # its own purchase
    orphan = await client.holds.reserve(customer, own.account, 100)
    for place in ({"is_first": False}, {"is_remote": True}):
        await restart(worker, **place)
        await worker.finish_tasks()
        assert worker.held == 100
    worker.before(client.holds, "list_open", None, AccessDenied("The provider has left."))
    await restart(worker)
    assert [*worker.journaled] == [orphan.id]
    assert await worker.earned() == (7, 0)


@pytest.mark.parametrize("is_x402", [False, True])
async def test_a_hold_is_awaited_for_as_long_as_the_ledger_may_create_it(worker, is_x402):
    late, client = worker.payment(), worker.client
    for hold, second_attempt in (
        (late.hold, partial(client.submit, late.envelope)),
        (b"n" * 16, partial(worker.pass_time, 1)),
    ):
        worker.holds.journal.add(hold, OpenHold(client.now_ns(), is_unverified=is_x402))
        worker.before(client.holds, "get" if is_x402 else "release", None, second_attempt)
        await restart(worker)
        assert (await worker.earned(), worker.uncharged) == ((0, 0), [])
        assert not worker.ledger.state.holds[late.hold].is_open


async def test_an_unverified_payment_whose_hold_has_ended_needs_no_record(worker):
    payment = worker.payment()
    await worker.client.submit(payment.envelope)
    await worker.client.holds.release(payment.hold, signer=worker.own.signer)
    worker.holds.journal.add(payment.hold, OpenHold(is_unverified=True))
    records = len(worker.ledger.log)
    await restart(worker)
    assert (await worker.earned(), len(worker.ledger.log)) == ((0, 0), records)


async def test_the_second_prompt_in_a_line_of_0_12_0_replaces_only_the_prompt(tmp_path):
    hold, customer = "01" * 16, "02" * 16
    (path := tmp_path / "journal").write_text(
        f"tallystick-gateway-journal 3\nopen {hold} 0 \n"
        f"used {hold} input=7,output=20 1 {customer} cache_read=5\n"
    )
    (entry,) = Journal(path).open_holds.values()
    assert entry.used == used("cache_read=5,output=20", CaptureSource.GATEWAY_COUNTED)


async def test_an_unverified_payment_cannot_release_the_hold_of_another_call(worker):
    for other in (worker.payment(100, end_user=b"t" * 16), worker.payment(20, worker.joined)):
        await worker.client.submit(other.envelope)
        worker.holds.journal.add(other.hold, OpenHold(is_unverified=True))
    await restart(worker)
    await worker.finish_tasks()
    assert (worker.held, worker.journaled) == (120, {})


@pytest.mark.parametrize(
    ("captured", "refunded", "paid", "state"),
    [
        ([29], 0, 58, SELLING),
        ([30], 0, 60, SELLING),
        ([31], 0, 60, ProviderState.OVERCHARGED),
        ([40, 80, 100], 15, 60, ProviderState.OVERCHARGED),
    ],
)
async def test_what_a_provider_captures_beyond_the_cost_is_refunded(
    worker, captured, refunded, paid, state
):
    hold = await worker.reserve(500, payee=worker.joined)
    for tokens in captured:
        receipt = await capture(worker, hold, f"input={tokens}", final=tokens == captured[-1])
    if refunded:
        await worker.client.payments.refund(receipt.sequence, refunded, signer=worker.own.signer)
    assert ((await hold.settle(USED)).amount, worker.joined.state) == (paid, state)
    assert (await worker.earned(), worker.uncharged) == ((0, paid), [])


async def test_a_partial_capture_of_a_free_call_is_refunded_only_by_a_joined_provider(worker):
    for payee in (worker.own, worker.joined):
        hold = await worker.reserve(payee=payee)
        await capture(worker, hold, final=False)
        worker.before(worker.client.holds, "release", UNKNOWN_KEY)  # so the second stays open
        await hold.settle(None)
    assert (worker.own.state, worker.held) == (SELLING, 80)
    assert worker.ledger.state.accounts[worker.joined.account].balance == 0


async def test_only_a_closed_hold_with_a_capture_counts_as_charged(worker):
    past = PastCaptures(worker.client, worker.holds.journal)
    holds = [await worker.reserve(payee=x) for x in [worker.own] * 3 + [worker.joined]]
    released, unfinished, *charged = holds
    await worker.client.holds.release(released.id, signer=worker.own.signer)
    await capture(worker, unfinished, final=False)
    for each in charged:
        await capture(worker, each)
    assert [await past.was_captured(x.id, x.payee) for x in holds] == [False, False, True, True]
    await prune(worker)
    assert not await past.was_captured(released.id, worker.own)
    for each in (running := await worker.reserve(), charged[1]):  # a search must leave these out
        each.record(USED)
    assert [await past.was_captured(x.id, x.payee) for x in charged] == [True, True]
    await capture(worker, running)
    await prune(worker)
    assert await past.was_captured(running.id, worker.own)


@pytest.mark.parametrize("is_pruned", [False, True])
async def test_a_late_capture_is_found_whether_it_was_paid_or_left_a_claim(worker, is_pruned):
    client, account = worker.client, worker.payer.account
    timely, unused, paid, owed = holds = [await worker.reserve() for _ in range(4)]
    await capture(worker, timely, final=False)
    await expire(worker)
    await capture(worker, paid)
    balance = worker.ledger.state.accounts[account].balance
    await client.payments.transfer(account, worker.joined.account, balance)
    await capture(worker, owed)
    assert [each.rest for each in worker.ledger.state.claims] == [20]
    if is_pruned:
        await client.claims.waive(owed.id, signer=worker.own.signer)
        await prune(worker)
    assert [each.id in worker.ledger.state.holds for each in holds] == [not is_pruned] * 4
    past = PastCaptures(client, worker.holds.journal)
    for hold, expected in (
        (timely, (True, False)),
        (unused, (False, False)),
        (paid, (True, True)),
        (owed, (True, True)),
    ):
        assert (await past.was_captured(hold.id, worker.own), past.was_late(hold.id)) == expected


async def test_a_timely_charge_above_the_hold_is_not_late(worker):
    payment = worker.payment(100, overrun=Overrun.DEBT, debt_limit=50)
    await worker.client.submit(payment.envelope)
    await capture(worker, SimpleNamespace(id=payment.hold), "input=60")
    (row,) = await worker.client.holds.get([payment.hold])
    assert await read_late_amount(worker.client, row, worker.own.signer) == 0
    assert await worker.earned() == (120, 0)


async def test_the_search_for_a_late_capture_is_repeated_only_after_an_outage(worker):
    hold = await worker.reserve()
    await expire(worker)
    worker.before(worker.client.history, "page", DOWN, AccessDenied("No."), retry := AsyncMock())
    await hold.settle(USED)
    assert (await worker.earned(), retry.called) == ((60, 0), False)


async def test_a_pruned_hold_of_unknown_age_is_stored_as_uncharged(worker):
    worker.holds.journal.add(b"h" * 16, OpenHold())
    worker.holds.journal.record(b"h" * 16, USED)
    with pytest.raises(LookupError):
        await PastCaptures(worker.client, worker.holds.journal).was_captured(b"h" * 16, worker.own)
    await restart(worker)
    assert (await worker.earned(), worker.uncharged) == ((0, 0), [b"h" * 16])


async def test_a_long_outage_does_not_delay_a_charge_beyond_its_end(worker):
    hold = await worker.reserve(payee=worker.joined)
    worker.before(worker.client.holds, "capture", *[TallystickError("Failed.")] * 30)
    assert (await hold.settle(USED)).receipt


async def test_a_retry_waits_because_each_one_can_use_up_log_quota(worker, monkeypatch):
    for name, seconds in {"FIRST_PAUSE_S": 600, "RECEIPT_WAIT_S": 0, "CLOSE_WAIT_S": 0}.items():
        monkeypatch.setattr(limits, name, seconds)
    worker.before(worker.client.holds, "release", UNKNOWN_KEY, retry := AsyncMock())
    await (await worker.reserve()).settle(None)
    assert not retry.called


async def test_a_search_needs_no_old_log_and_skips_holds_that_may_yet_appear(worker, monkeypatch):
    def recent_page(*arguments, wanted, **options):
        assert wanted.since_ns, "the oldest log is lost"
        return page(*arguments, wanted=wanted, **options)

    client, journal = worker.client, worker.holds.journal
    past, late, page = PastCaptures(client, journal), worker.payment(), type(client.history).page
    monkeypatch.setattr(type(client.history), "page", recent_page)
    journal.add(b"u" * 16, OpenHold(base=USED))  # of unknown age
    for hold in (b"h" * 16, late.hold):
        journal.add(hold, OpenHold(client.now_ns()))
    assert not await past.was_captured(b"h" * 16, worker.own)
    await client.submit(late.envelope)
    await capture(worker, SimpleNamespace(id=late.hold))
    await prune(worker)
    assert await past.was_captured(late.hold, worker.own)
