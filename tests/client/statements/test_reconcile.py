"""`tallystick reconcile` finds what a hub did not pay."""

import time
from contextlib import closing

import pytest
from tests.cli.commands.command_line import cluster, market, run
from tests.client.statements.hub import NO_CARD, PRICES
from tests.client.statements.reconciling import RECONCILE, found, hub

from tallystick import SigningKey
from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick.off_ledger.quotes import make_quote
from tallystick.statements.reconciliation import evidence
from tallystick.statements.reconciliation.commission_replay import CommissionReplay
from tallystick.statements.reconciliation.evidence import Collector, Context, Fee, read_history
from tallystick.statements.reconciliation.period_log import PeriodLog
from tallystick.statements.reconciliation.request_log import read_request_log
from tallystick_ledger.records import CaptureSource, NameKind, Price, QuoteLine, Scope, ServedUsage

__all__ = ["cluster", "hub", "market", "run"]


def test_an_honest_hub_reconciles_with_any_key_of_the_provider(hub, run, tmp_path):
    hub.call()
    retried = hub.reserve()
    hub.serve(retried, output=1, suffix="-probe")
    hub.serve(retried, output=0, status=400)
    hub.serve(retried, cached=80, status=200)
    hub.capture(retried, input=20, cache_read=80, output=10)
    failed = hub.reserve()
    hub.serve(failed, output=0, status=503)
    hub.provider.holds.release(failed)
    hub.serve(hub.reserve())
    hub.collect(140_000)
    for scope in (Scope.READ, Scope.METER):
        seed = bytes([scope]) * 31 + b"x"
        hub.provider.keys.add(SigningKey(seed), scope)
        write_key_file(tmp_path / f"{scope.name}.key", new_key_file(seed))
        ran = run(*RECONCILE[:-1], f"{scope.name}.key")
        assert ran.exit_code == 0, ran
        assert "earned      0.000208 USD" in ran.out
        assert "2 %: 0.0000028 USD collected, 0.00000136 USD due" in ran.out
        assert ran.out.endswith("Reconciled: 1 pending, 2 matched, 1 not owed.\n")


def test_each_difference_is_listed_with_its_price(hub, run):
    expected = {hub.leave_unpaid().hex(): ("unpaid", "140000")}

    def call(status, missing, *, maximum=10**8, cached=None, lines=1, **captured):
        hold = hub.reserve(maximum)
        for _ in range(lines):
            hub.serve(hold, cached=cached)
        hub.capture(hold, **captured)
        expected[hold.hex()] = (status, missing)
        return hold.hex()

    estimate = call("underpaid", "8000", input=100, output=8, source=CaptureSource.GATEWAY_COUNTED)
    call("underpaid", "72000", cached=0, input=20, cache_read=80, output=10)
    call("underpaid", "40000", maximum=100_000, input=100, output=10)
    call("underpaid", "140000", lines=2, input=100, output=10)
    call("overpaid", "-72000", cached=80, input=100, output=10)
    call("miscounted", "0", input=104, output=9)
    call("not_in_log", None, lines=0, input=100, output=10)
    long_probe = hub.reserve()
    hub.serve(long_probe, suffix="-probe")
    hub.provider.holds.release(long_probe)
    expected[long_probe.hex()] = ("unpaid", "140000")
    hub.serve(bytes(16))
    expected[f"chatcmpl-{bytes(16).hex()}"] = ("unpaid", None)
    ran = run(*RECONCILE, "--json")
    assert (ran.exit_code, ran.json["ok"], ran.json["missing"]) == (1, False, "540000")
    assert found(ran) == expected
    assert [call["request_id"] for call in ran.json["calls"] if call["estimated"]] == [estimate]


def quote_of(hub, prices):
    lines = [QuoteLine(hub.model, hub.meters[name], each * 10**6) for name, each in prices.items()]
    return make_quote(
        hub.provider.signer,
        hub.provider.ledger_id,
        hub.customer.signer.principal,
        hub.unit,
        lines,
        cap=10**10,
        not_after_ns=time.time_ns() + 10**12,
    )


def test_a_quote_prices_the_difference_and_cached_tokens_count_as_input(hub, run):
    prices = {"input": 500, "output": 2_000}
    quote = quote_of(hub, prices)
    for output in (10, 7):
        hold = hub.reserve(quote=quote)
        hub.serve(hold, cached=80)
        hub.capture(hold, prices=prices, input=100, output=output)
    assert found(run(*RECONCILE, "--json")) == {hold.hex(): ("underpaid", "6000")}


def test_overcollection_is_measured_against_peak_commission_due(hub, run):
    def commission():
        ran = run(*RECONCILE, "--json")
        return ran.exit_code, ran.json["commission"]["due"], ran.json

    first = hub.call()
    hub.provider.payments.refund(first, 40_000)
    hub.collect(140_000)  # computed before the refund
    exit_code, due, data = commission()
    assert (exit_code, due, data["counts"]["refunded"]) == (0, "-800", 1)
    early = hub.collect(5_000)
    hub.call()  # later earnings do not excuse it
    exit_code, due, data = commission()
    assert (exit_code, due) == (1, "1900")
    assert data["commission"]["overcollections"] == [{"sequence": early, "excess": "100"}]
    hub.agree(50_000, notice_s=0.001)
    hub.call()
    assert commission()[1] == "8900"


def test_a_period_selects_calls_by_the_time_of_their_hold(hub, run):
    unpaid = hub.reserve()
    hub.serve(unpaid, time=time.time_ns())
    hub.provider.holds.release(unpaid)
    hub.serve(bytes(16), time="2020-01-01T00:00:00Z")
    spanning = hub.reserve()
    boundary = str(time.time_ns())
    hub.serve(spanning, time=boundary)
    hub.capture(spanning, input=100, output=10)
    later = hub.reserve()
    hub.serve(later, time=time.time_ns())
    hub.capture(later, input=100, output=10)
    assert run(*RECONCILE, "--since", boundary).out.endswith("Reconciled: 1 matched.\n")
    assert run(*RECONCILE, "--until", boundary).out.endswith(": 2 unpaid, 1 matched.\n")


def verdict(run, *options):
    ran = run(*RECONCILE, *options)
    return ran.exit_code, ran.out.splitlines()[-1]


def test_a_hold_without_prices_fails(hub, run):
    for is_captured in (True, False):
        hold = hub.customer.holds.reserve(hub.payer, hub.account, 1).id
        hub.serve(hold)
        if is_captured:
            hub.provider.holds.capture(hold, 1, final=True)
    assert verdict(run) == (1, "NOT RECONCILED: 2 unpriced.")


def test_a_hold_of_an_earlier_period_pays_for_no_further_call(hub, run):
    hold = hub.reserve()
    hub.capture(hold, input=100, output=10)
    since = ("--since", str(time.time_ns()))
    hub.serve(hold, time=time.time_ns() + 600 * 10**9)  # the first call is in the previous log
    ran = run(*RECONCILE, *since, "--json")
    assert (found(ran), ran.json["earned"]) == ({hold.hex(): ("unpaid", "140000")}, "0")
    assert verdict(run) == (1, "Not checked: 1 not checked.")
    hub.log.write_text("")
    hub.serve(hold)  # without a time, so it belongs to the period of its hold
    assert verdict(run, *since) == (0, "Reconciled: no calls.")
    hub.serve(hold, time=time.time_ns())
    assert verdict(run, *since) == (1, "NOT RECONCILED: 1 underpaid.")


def test_an_open_hold_covers_only_its_amount_and_only_for_an_hour(hub, run):
    hold = hub.reserve(139_999)
    hub.serve(hold)
    assert verdict(run) == (1, "NOT RECONCILED: 1 underpaid.")
    hub.log.write_text("")
    hub.serve(hub.reserve(140_000))
    assert verdict(run) == (0, "Reconciled: 1 pending.")
    hub.serve(hub.reserve(), time=time.time_ns() - 3_700 * 10**9)
    assert verdict(run) == (1, "NOT RECONCILED: 1 unpaid, 1 pending.")


def test_a_recent_line_does_not_keep_older_lines_of_its_hold_pending(hub, run):
    hold = hub.reserve()
    for hours in (3, 2, 0):
        hub.serve(hold, time=time.time_ns() - hours * 3_600 * 10**9)
    ran = run(*RECONCILE, "--json")
    calls = [(call["status"], call["lines"]) for call in ran.json["calls"]]
    assert calls == [("unpaid", [1, 2]), ("pending", [3])]
    assert (ran.exit_code, ran.json["missing"]) == (1, "280000")


STOPPED = {"status": 499, "events": 300, "usage": None}
LONG_PROBE = STOPPED | {"suffix": "-probe", "max_tokens": 1}  # the server ignores the limit


def estimate(hub, *lines):
    """Logs the lines under one hold, and pays 140,000 minor units as an estimate."""
    hold = hub.reserve()
    for line in lines:
        hub.serve(hold, **line)
    hub.capture(hold, CaptureSource.GATEWAY_COUNTED, input=100, output=10)
    return hold.hex()


def test_stopped_streams_pass_if_they_are_paid_their_lower_bound(hub, run):
    estimate(hub, STOPPED, LONG_PROBE)
    estimate(hub, STOPPED | {"events": 9_000, "min_output_tokens": 30})
    estimate(hub, STOPPED | {"status": 502, "usage": {"input_tokens": 100}})
    estimate(hub, {"status": 499, "output": 12})  # a running count
    estimate(hub, STOPPED | {"usage": {"input_tokens": 1_402}})  # which the hub may have missed
    hub.serve(hub.reserve(), **STOPPED)
    hub.serve(undelivered := hub.reserve(), **STOPPED)
    hub.provider.holds.release(undelivered)
    assert verdict(run) == (0, "Reconciled: 1 pending, 6 stopped.")


def test_a_stop_excuses_neither_a_low_payment_nor_a_second_call(hub, run):
    counted = {"usage": {"input_tokens": 1_402}, "min_output_tokens": 1}
    expected = {
        estimate(hub, STOPPED | {"min_output_tokens": 36}): ("underpaid", "4000"),
        estimate(hub, STOPPED | counted): ("underpaid", "200"),
        estimate(hub, STOPPED | {"events": 712}): ("underpaid", "260000"),
        estimate(hub, STOPPED, STOPPED): ("not_checked", None),
        estimate(hub, STOPPED, LONG_PROBE, LONG_PROBE): ("not_checked", None),
        estimate(hub, STOPPED, LONG_PROBE | {"max_tokens": 2}): ("not_checked", None),
        estimate(hub, STOPPED, {}): ("not_checked", "0"),
        estimate(hub, STOPPED | {"status": 200}): ("not_checked", None),
    }
    assert found(run(*RECONCILE, "--json")) == expected


def test_few_completed_streams_may_be_paid_less_than_their_uncached_prompt(hub, run):
    completed = {"status": 200, "events": 50, "output": 50, "min_output_tokens": 5}
    raced = completed | {"prompt": 141}
    estimate(hub, raced)
    assert verdict(run) == (1, "NOT RECONCILED: 1 underpaid.")
    for _ in range(3):
        estimate(hub, completed)
    assert verdict(run) == (0, "Reconciled: 4 stopped.")
    estimate(hub, raced)
    estimate(hub, completed | {"min_output_tokens": 40})
    assert verdict(run) == (1, "NOT RECONCILED: 3 underpaid, 3 stopped.")


@pytest.mark.parametrize(
    ("prompts", "missing"), [([100], 0), ([100, 100], 100_000), ([101], 101_000)]
)
def test_only_one_probe_of_the_calls_size_is_free(hub, run, prompts, missing):
    hold = hub.reserve()
    hub.serve(hold)
    for prompt in prompts:
        hub.serve(hold, prompt, 0, "-probe")
    hub.capture(hold, input=100, output=10)
    ran = run(*RECONCILE, "--json")
    assert (ran.exit_code, ran.json["missing"]) == (int(missing > 0), str(missing))


def test_a_line_without_counts_hides_neither_other_lines_nor_a_stream(hub, run):
    hold, cut, probed = hub.reserve(), hub.reserve(), hub.reserve()
    hub.serve(hold, usage=None)
    hub.serve(hold, output=11)
    hub.capture(hold, input=100, output=10)
    hub.serve(cut, usage=None, status=499, events=600)
    hub.serve(probed, usage=None, suffix="-probe", events=3)
    for each in (cut, probed):
        hub.provider.holds.release(each)
    assert verdict(run) == (1, "NOT RECONCILED: 2 unpaid, 1 underpaid.")


def test_only_a_bounded_number_of_short_test_calls_is_free(hub, run):
    hub.call()
    for _ in range(101):
        hub.serve(b"", 30, 16, "health-check")
    assert verdict(run)[0] == 0
    hub.serve(b"", 30, 16, "health-check")
    assert verdict(run) == (1, "NOT RECONCILED: 1 unpaid, 1 matched, 101 not owed.")
    hub.log.unlink()
    for counts in ((257, 16), (30, 17)):
        hub.serve(b"", *counts, "health-check")
    assert "2 unpaid" in verdict(run)[1]


@pytest.mark.extended
def test_what_the_log_cannot_show_is_not_checked_and_fails(hub, run):
    hold = hub.reserve()
    hub.capture(hold, input=20, cache_read=80, output=10)
    for log, gap in {
        "": "the log is empty",
        "id,path\n-,/v1/models": "none of the paid calls",
        f"id,in,out\n{hold.hex()},5000,10": "1 call: the log has no token counts",
        f"id,tokens_in,cached_tokens,out\n{hold.hex()},100,80,999": "does not state output tokens",
        f"id,tokens_in,tokens_out\n{hold.hex()},100,10": "does not state cached tokens",
    }.items():
        hub.log.write_text(log)
        ran = run(*RECONCILE)
        assert (ran.exit_code, gap in ran.out, "Reconciled" in ran.out) == (1, True, False), ran
        ran = run(*RECONCILE, "--json")
        assert (ran.exit_code, ran.json["ok"]) == (1, False)


def test_the_hubs_own_counts_and_failures_are_explained_but_still_fail(hub, run):
    hub.leave_unpaid()
    hold = hub.reserve()
    hub.serve(hold)
    hub.capture(hold, CaptureSource.GATEWAY_COUNTED, input=50, output=10)
    ran = run(*RECONCILE, "--json")
    failed, recounted = (call["reason"] for call in ran.json["calls"])
    assert (ran.exit_code, ran.json["missing"]) == (1, "190000")
    assert ("failed at the hub" in failed, "recounted" in recounted) == (True, True)


def test_a_cheap_models_hold_does_not_pay_for_an_expensive_model(hub, run):
    large = hub.provider.names.register(NameKind.MODEL, "m-large").id
    lines = [
        Price(NO_CARD, model, hub.meters[name], price * factor * 10**6)
        for model, factor in ((hub.model, 1), (large, 10))
        for name, price in PRICES.items()
    ]
    card = hub.provider.cards.publish(hub.unit, lines, effective_in_s=0.001).id
    hub.terms = hub.provider.cards.read(card).terms(hub.model)
    for model in ("m-small", "/models/small.gguf", "m-large"):
        hold = hub.reserve()
        hub.serve(hold, model=model)
        hub.capture(hold, input=100, output=10)
    assert found(run(*RECONCILE, "--json")) == {hold.hex(): ("underpaid", "1260000")}


def test_log_text_is_escaped_and_input_errors_are_explained(hub, run):
    hub.log.write_text('{"id": "\\u001b[2J\\tx\\n", "prompt_tokens": 5}\n')
    ran = run(*RECONCILE)
    assert ran.exit_code == 1
    assert "\x1b" not in ran.out
    assert ran.out.splitlines()[0].count("\t") == 5
    assert "not found, or not visible" in run(*RECONCILE[:-1], "alice").err
    hub.log.write_text('{"id": "a"}\n{"id"')
    ran = run(*RECONCILE, "--json")
    assert (ran.exit_code, ran.json["error"]["code"]) == (2, "INVALID_REQUEST_LOG")
    for wrong in (
        "shop",
        "--log x",
        "--log x --evidence y",
        "shop --log x --save-evidence x",
        "--evidence y --genesis z --save-evidence x",
    ):
        ran = run("reconcile", *wrong.split())
        assert (ran.exit_code, "cannot be read" in ran.err) == (2, False), wrong


def test_no_commission_is_due_on_money_that_was_returned_in_any_way(hub, run):
    refunded, disputed, repriced = (hub.call() for _ in range(3))
    hub.provider.payments.refund(refunded, 10_000)
    hub.customer.disputes.open(disputed, 50_000)
    hub.provider.disputes.answer(disputed, 20_000)
    usage, price = ServedUsage(lines=((hub.meters["input"], 100),)), 100 * PRICES["input"]
    hub.provider.payments.reprice(
        repriced, price, card=hub.terms.card, model=hub.model, usage=usage
    )
    kept = 130_000 + 120_000 + price
    assert run(*RECONCILE, "--json").json["commission"]["due"] == str(kept * 2 // 100)


def test_a_period_uses_what_earlier_periods_left(hub, run):
    """The commission's totals, a refund's payment and a line's hold all precede the period."""
    paid = [hub.call(), hub.call()]
    hub.collect(280_000)
    since = ("--since", str(time.time_ns()))
    hub.provider.payments.refund(paid[0], 140_000)
    hub.serve(bytes(range(16)))  # without a time or a hold, so it belongs to every period
    hub.provider.payments.refund(hub.call(), 40_000)
    ran = run(*RECONCILE, *since, "--json").json
    assert [each["status"] for each in ran["calls"]] == ["unpaid", "refunded"]
    assert (ran["earned"], ran["refunded"]) == ("140000", "40000")
    commission = ran["commission"]
    assert (commission["accrued"], commission["collected"]) == ("4800", "5600")
    assert not commission["overcollections"]


def test_only_the_calls_of_the_period_are_kept(hub):
    _, reused = hub.call(), hub.reserve()
    hub.serve(reused, time="2020-01-01T00:00:00Z")
    with closing(PeriodLog(range(time.time_ns(), 2**63))) as log:
        sequence, own = hub.call(), hub.reserve()
        hub.serve(reused, time=time.time_ns())
        log.add(read_request_log(hub.log))
        collector = Collector(hub.provider, hub.account, "USD", 9, log.needs)
        for entry in read_history(hub.provider, hub.account):
            collector.add(entry)
        kept = collector.finish()
        (payment,) = kept.payments
        assert payment.sequence == sequence
        assert kept.context.holds.keys() == {reused, own, payment.record.hold}
        assert [each.line for each in log.lines(kept.context.holds)] == [2, 3, 4]


def test_a_quote_that_an_earlier_period_first_used_prices_a_call(hub, run, monkeypatch):
    monkeypatch.setattr(evidence, "_FEW_QUOTES", 1)
    prices = {"input": 500, "output": 2_000}
    quote = quote_of(hub, prices)
    for each in (quote, quote_of(hub, {"input": 1}), quote_of(hub, {"input": 2})):
        hub.reserve(quote=each)
    since, terms = str(time.time_ns()), quote.terms(hub.model)
    hold = hub.customer.holds.reserve(hub.payer, hub.account, 10**8, terms=terms).id
    hub.serve(hold)
    hub.capture(hold, prices=prices, input=100, output=7)
    assert found(run(*RECONCILE, "--since", since, "--json")) == {hold.hex(): ("underpaid", "6000")}


@pytest.mark.parametrize(("collected", "excess"), [(280_000, []), (285_000, [100])])
def test_the_first_fee_card_covers_the_payments_before_it(hub, collected, excess):
    hub.provider.payments.refund([hub.call(), hub.call()][0], 140_000)
    hub.collect(collected)
    *earlier, charge = read_history(hub.provider, hub.account)
    context, replay = Context(hub.account, "USD", 9, 0), CommissionReplay(2**63)
    for entry in earlier:
        replay.add(context, entry)
    context.fees.append(Fee(charge.timestamp_ns, hub.fee_card, 20_000))
    replay.add(context, charge)
    result = replay.result(context)
    assert (result.accrued, [each for _, each in result.overcollections]) == (2_800, excess)
