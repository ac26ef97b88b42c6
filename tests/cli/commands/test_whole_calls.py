"""Corrections and reports cover a whole call. A token of the model `m` costs 1 USD."""

import json
import time
from contextlib import ExitStack, chdir
from pathlib import Path
from unittest import mock

import pytest
from tests.cli.commands.command_line import commands_built_once
from tests.client.cluster_profile import cluster_in
from tests.client.whole_command import output_of, run, tallystick
from tests.earlier_clock import earlier_clock

from tallystick import CardId, Client, NameKind, Overrun, Price, limits, parse_usage
from tallystick.base import blocking_calls
from tallystick.errors import ConnectionFailed, InvalidArgument
from tallystick.statements.commission import Totals, follow
from tallystick_cli.commands.corrections import call_corrections
from tallystick_gateway.billing.overcharges import refund_overcharge
from tallystick_ledger.pricing import ALWAYS, Window

USD, DAY_S, NO_CARD = 10**9, 86_400, CardId(bytes(16))
REAL = pytest.param("real", marks=[pytest.mark.cluster, pytest.mark.thorough])
ALSO_REAL = pytest.param("real", marks=[pytest.mark.cluster, pytest.mark.extended])
on_a_real_node = pytest.mark.parametrize("ledger", [REAL], indirect=True)


@pytest.fixture(scope="module", params=[ALSO_REAL, "fake"])
def ledger(request, tmp_path_factory):
    with ExitStack() as stack:
        stack.enter_context(chdir(tmp_path_factory.mktemp("calls")))
        behind_ns = stack.enter_context(earlier_clock(30 * DAY_S))
        stack.enter_context(commands_built_once())
        log = []
        if request.param == "fake":
            log = stack.enter_context(cluster_in(Path.cwd())).ledger.log
        else:
            tallystick("cluster", "up", "--nodes", 1)
            stack.callback(run, "cluster", "down")
        for line in (
            "principal new bank ann bob",
            "unit new USD --issuer bank",
            "account open bank --unit USD",
            "issue bank.usd 1000 USD -k bank",
        ):
            tallystick(*line.split())
        clients = [stack.enter_context(Client.from_profile(key=x)) for x in ("bank", "ann", "bob")]
        bob = clients[-1]
        meter = bob.names.register(NameKind.METER, "output").id
        prices = ("m", 1, ALWAYS), ("timed", 1, Window(0, 720)), ("timed", 2, Window(720, 1440))
        models = {x: bob.names.register(NameKind.MODEL, x).id for x in ("m", "timed")}
        lines = [Price(NO_CARD, models[x], meter, n * USD * 10**6, window=w) for x, n, w in prices]
        card = bob.cards.publish("USD", lines, effective_in_s=90).id
        behind_ns[0] -= 100 * 10**9
        yield *clients, bob.cards.read(card), behind_ns, log, len(log)


class CallParties:
    """New accounts: Ann has 10 USD in each of two, and Bob sells. Amounts are whole USD."""

    def __init__(self, ledger):
        self.bank, self.ann, self.bob, self.card, self._behind_ns = ledger
        owners = self.ann, self.ann, self.bob
        self.first, self.second, self.till = (x.accounts.open("USD").id for x in owners)
        for account in (self.first, self.second):
            self.bank.units.issue("USD", account, 10 * USD)

    def wait(self, seconds):
        self._behind_ns[0] -= int(seconds * 10**9)
        self.bank.units.issue("USD", "bank.usd", 1)

    def reserve(self, model="m", maximum=10):
        terms = self.card.terms(model, overrun=Overrun.DEBT, debt_limit=50 * USD)
        self.hold = self.ann.holds.reserve(
            self.first, self.till, maximum * USD, terms=terms, expires_in_s=600
        ).id

    def capture(self, total, *, final=True):
        done = self.bob.holds.capture_usage(self.hold, f"output={total}", final=final)
        return done.receipt.sequence

    def call(self, *totals, maximum=10):
        self.reserve(maximum=maximum)
        return [self.capture(x, final=n == len(totals)) for n, x in enumerate(totals, 1)]

    def pay_claim(self, amount):
        return self.ann.claims.pay(self.hold, amount * USD, self.second).sequence

    def spent(self):
        """Returns what each of Ann's accounts has paid, and what she owes."""
        rows = self.ann.accounts.get_many([self.first, self.second])
        owed = sum(each.rest for each in self.ann.claims() if each.payee_account == self.till)
        return *(10 - each.balance / USD for each in rows), owed / USD

    def reconcile(self, tokens, *more, status=200):
        usage = {"prompt_tokens": 0, "completion_tokens": tokens}
        Path("log").write_text(
            json.dumps({"id": self.hold.hex(), "usage": usage, "status": status})
        )
        ran = run("reconcile", self.till.hex(), "--log", "log", "-k", "bob", "--json", *more)
        data = json.loads(ran.out)
        return *(x for x, n in data["counts"].items() if n), int(data["missing"]) / USD


@pytest.fixture
def shop(ledger):
    *parts, fake_log, length = ledger
    del fake_log[length:]  # the fake node reads its whole log for each page of history
    return CallParties(parts)


def say(line, exit_code=0, key="bob"):
    return tallystick(*line.split(), "-k", key, exit_code=exit_code)


def data(line, key="bob"):
    return json.loads(output_of(*line.split(), "-k", key, "--json"))


def before_next_envelope(monkeypatch, act):
    monkeypatch.setattr(call_corrections, "_check_amount", lambda *_: (monkeypatch.undo(), act()))


def recipients(result):
    return {bytes.fromhex(x["account"]): int(x["amount"]) / USD for x in result["recipients"]}


@pytest.mark.parametrize(
    ("totals", "claim_paid", "command", "exit_code", "spent"),
    [
        ((3, 8), 0, "refund {}", 0, (0, 0, 0)),
        pytest.param((3, 8), 0, "refund {} 2 USD", 0, (6, 0, 0), marks=pytest.mark.extended),
        ((3, 8), 0, "refund {} 9 USD", 2, (8, 0, 0)),
        ((3, 8), 0, "reprice {} --usage output=9", 2, (8, 0, 0)),
        pytest.param(
            (3, 8, 8), 0, "reprice {} --usage output=2", 0, (2, 0, 0), marks=pytest.mark.extended
        ),
        pytest.param((3, 10, 10), 0, "refund {} 8 USD", 0, (2, 0, 0), marks=pytest.mark.extended),
        pytest.param(
            (10, 15), 0, "reprice {} --usage output=10", 0, (10, 0, 0), marks=pytest.mark.extended
        ),
        ((15,), 0, "reprice {} --usage output=11", 2, (10, 0, 5)),
        ((15,), 0, "refund {} 5 USD", 0, (10, 0, 0)),
        ((15,), 0, "refund {} 5 USD --idempotency-key waiver", 2, (10, 0, 5)),
        ((15,), 2, "refund {} 4 USD", 0, (10, 1, 0)),
        ((4, 15), 5, "reprice {} --usage output=3", 0, (3, 0, 0)),
    ],
)
def test_a_call_is_corrected_once(shop, totals, claim_paid, command, exit_code, spent):
    records = shop.call(*totals) + ([shop.pay_claim(claim_paid)] if claim_paid else [])
    for cited in (records[-1], records[0]):
        say(f"{command.format(cited)} --call", exit_code)
        assert shop.spent() == spent


def test_refunds_add_up_and_a_key_tells_equal_ones_apart(shop):
    _, last = shop.call(8, 9)
    shop.bob.payments.refund(last, USD)
    for words, exit_code, cost in (
        ("1 USD", 0, 7),
        ("1 USD --idempotency-key a", 0, 6),
        ("1 USD --idempotency-key a", 0, 6),
        ("2 USD --idempotency-key a", 2, 6),
        ("--idempotency-key a", 2, 6),
    ):
        say(f"refund {last} {words} --call", exit_code)
        assert shop.spent() == (cost, 0, 0)
    say(f"refund {shop.call(1, maximum=1)[0]} --call --idempotency-key a", 3)


@pytest.mark.parametrize("command", ["refund {} 3 USD", "reprice {} --usage output=6"])
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_concurrent_and_resumed_runs_refund_once(shop, monkeypatch, command, is_interrupted):
    line = command.format(shop.call(*((8, 9) if is_interrupted else (9,)))[0]) + " --call"
    if is_interrupted:
        monkeypatch.setattr(call_corrections, "_MAX_REFUNDS_AT_ONCE", 1)
        with mock.patch.object(call_corrections, "_read_again", side_effect=ConnectionFailed("")):
            assert "has taken effect" in run(*line.split(), "-k", "bob").err
    else:
        before_next_envelope(monkeypatch, lambda: say(line))
    assert data(line)["refunded"] == str(2 * USD * is_interrupted)
    assert shop.spent() == (6, 0, 0)


def test_a_metered_payment_is_a_call_whose_new_price_is_checked(shop):
    card, model = shop.card.row.card, shop.card.model("m")
    usage = shop.card.served(model, parse_usage("output=5"))
    paid = shop.ann.payments.meter(
        shop.first, shop.till, 5 * USD, card=card, model=model, usage=usage
    )
    meter = usage.lines[0][0]
    line = Price(NO_CARD, model, meter, USD * 10**6)
    foreign = shop.ann.cards.publish("USD", [line], effective_in_s=90).id
    for amount, used, exit_code, cost in ((1, card, 2, 5), (2, foreign, 2, 5), (2, card, 0, 2)):
        terms = f"--card {used.hex()} --model {model.hex()} --used {meter.hex()}=2"
        say(f"reprice {paid.sequence} {amount} USD {terms} --call", exit_code)
        assert shop.spent() == (cost, 0, 0)


def test_a_call_that_is_open_or_not_found_whole_is_refused(shop, monkeypatch):
    shop.reserve()
    line = f"refund {shop.capture(3, final=False)} --call"
    assert "still open" in say(line, 2)
    shop.capture(5)
    assert "Only the payee" in say(line, 2, "ann")
    monkeypatch.setattr(limits, "MAX_CALL_SEARCH_RECORDS", 2)
    assert "Cannot find the whole call" in say(line, 1)
    assert shop.spent() == (5, 0, 0)


def test_late_captures_of_a_pruned_hold_belong_to_the_call(shop):
    shop.reserve()
    first = shop.capture(3, final=False)
    shop.wait(700)
    assert "can still be captured" in say(f"refund {first} 1 USD --call")
    shop.capture(12)
    shop.wait(7_200)
    assert shop.bob.holds.get([shop.hold]) == [None]
    say(f"reprice {first} --usage output=2 --call")
    assert shop.spent() == (2, 0, 0)


@pytest.mark.extended
@on_a_real_node
def test_a_call_has_more_captures_than_a_block_can_cite(shop):
    hold = shop.ann.holds.reserve(shop.first, shop.till, USD, expires_in_s=600).id
    for total in range(1, 301):
        last = shop.bob.holds.capture(hold, total, final=total == 300).sequence
    for _ in range(2):
        say(f"refund {last} 0.00000029 USD --call --idempotency-key long")
        assert shop.bob.accounts.get(shop.till).balance == 10


@pytest.mark.extended
@on_a_real_node
@pytest.mark.parametrize("ratio", [0.75, 1])
def test_commands_say_what_grants_get(shop, ratio):
    grant = data(f"grant make bank.usd ann 20 USD --ratio {ratio} --days 1", "bank")["grant"]
    first, last = shop.call(4, 8)
    say(f"grant claw-back {grant}", key="bank")
    shares = {shop.first: 1 - ratio, shop.bank.accounts.get("bank.usd").account: ratio}
    asked = data(f"dispute open {last} 1 USD", "ann")
    assert [int(x) / USD for x in asked["if_accepted"].values()] == [*shares.values()]
    assert (asked["other_payments"], asked["call"]) == ([first], None)
    assert recipients(data(f"dispute accept {last} 1 USD")) == {
        x: n for x, n in shares.items() if n
    }
    shop.ann.disputes.open(first, USD)
    result = data(f"reprice {first} --usage output=2 --call")
    assert recipients(result) == {x: 5 * n for x, n in shares.items() if n}
    assert result["call"]["open_disputes"] == [first]
    assert shop.spent() == (2 - 2 * ratio, 0, 0)


@pytest.mark.extended
@on_a_real_node
def test_correcting_one_record_names_the_rest(shop):
    first, last = shop.call(3, 15)
    assert f"this call: {first}." in say(f"refund {last} 10 USD", 3)
    assert "costs 14.00 USD, including an open claim of 5.00 USD" in say(f"refund {last} 1 USD")
    assert recipients(data(f"refund {shop.pay_claim(2)} 1 USD")) == {shop.second: 1}
    assert shop.spent() == (9, 1, 3)


def reprice_by_sdk(shop, cited, tokens, model="m", price=1, **more):
    usage = shop.card.served(model, parse_usage(f"output={tokens}"))
    terms = {"card": shop.card.row.card, "model": shop.card.model(model), "usage": usage}
    return shop.bob.payments.reprice(cited, tokens * price * USD, **terms, **more)


@pytest.mark.parametrize(("totals", "spent"), [((6, 10), (10, 0, 0)), ((15,), (10, 0, 5))])
def test_a_part_of_a_call_is_not_repriced(shop, totals, spent):
    for cited in shop.call(*totals):
        assert f"reprice {cited} --call" in say(f"reprice {cited} --usage output=3", 2)
        with pytest.raises(InvalidArgument):
            reprice_by_sdk(shop, cited, 3)
    assert shop.spent() == spent


def test_a_call_with_one_payment_is_repriced(shop):
    cited, _ = shop.call(8, 8)
    reprice_by_sdk(shop, cited, 5)
    say(f"reprice {cited} --usage output=3")
    assert shop.spent() == (3, 0, 0)


def test_a_correction_that_names_another_payer_is_refused(shop):
    (cited,) = shop.call(9)
    paid = shop.ann.payments.transfer(shop.second, shop.till, 2 * USD).sequence
    lines = "refund {} 1 USD", "refund {} 1 USD --call", "reprice {} --usage output=6"
    for payer, exit_code, cost in (shop.second, 2, 9), (shop.first, 0, 5):
        for line in (*lines, "reprice {} --usage output=5 --call"):
            say(f"{line.format(cited)} --payer {payer.hex()}", exit_code)
        assert shop.spent() == (cost, 2, 0)
    for number in paid, paid + 1, paid + 1_000:
        with pytest.raises(InvalidArgument):
            shop.bob.payments.refund(number, USD, payer=shop.first)
    shop.bob.payments.refund(paid, USD, payer=shop.second)
    assert shop.spent() == (5, 1, 0)


def test_usage_that_was_metered_later_keeps_the_price_of_its_time(shop):
    shop.wait((12 * 3_600 - 100 - time.time_ns() / 1e9) % DAY_S)
    used_ns = time.time_ns()
    shop.wait(200)
    terms = {"card": shop.card.row.card, "model": "timed", "usage": "output=5"}
    cited = shop.ann.payments.meter(shop.first, shop.till, occurred_at_ns=used_ns, **terms).sequence
    for price in 1, 2:
        with pytest.raises(InvalidArgument):
            reprice_by_sdk(shop, cited, 2, "timed", price)
    say(f"reprice {cited} --usage output=2", 2)
    assert shop.spent() == (5, 0, 0)
    say(f"reprice {cited} --usage output=2 --call")
    assert shop.spent() == (2, 0, 0)


@pytest.mark.parametrize(("hour", "price"), [(12, 1), (24, 2)])
def test_a_call_keeps_the_price_of_its_start(shop, hour, price):
    shop.wait((hour * 3_600 - 100 - time.time_ns() / 1e9) % DAY_S)
    shop.reserve("timed")
    shop.wait(200)
    cited = shop.capture(5)
    with pytest.raises(InvalidArgument):
        reprice_by_sdk(shop, cited, 1, "timed", 3 - price)
    line = f"reprice {cited} --usage output=4"
    assert f"right refund is {price}.00 USD" in say(line, 2)
    say(f"{line} --call")
    assert shop.spent() == (4 * price, 0, 0)


@on_a_real_node
def test_reconcile_and_the_commission_follow_a_claim(shop):
    (cited,) = shop.call(15)
    shop.pay_claim(2)
    assert shop.reconcile(15) == ("underpaid", 3)
    say(f"reprice {cited} --usage output=11 --call")
    assert shop.reconcile(11, "--save-evidence", "evidence") == ("refunded", 0)
    offline = "--evidence", "evidence", "--genesis", next(Path().rglob("genesis.bin"))
    for tokens, expected in {
        10: ("overpaid", 0),
        15: ("refunded", 0),
        16: ("underpaid", 1),
    }.items():
        assert shop.reconcile(tokens, *offline) == expected
    totals = follow(shop.bob._async_object, shop.till, NO_CARD, Totals(), shop.bob.signer)
    assert blocking_calls.run(totals).routed == 11 * USD


@on_a_real_node
def test_a_released_hold_whose_excess_was_refunded_costs_the_rest(shop):
    shop.reserve()
    captured = shop.capture(8, final=False)
    released = shop.bob.holds.release(shop.hold).sequence
    shop.bob.payments.refund(captured, 3 * USD)
    assert shop.reconcile(5) == ("refunded", 0)
    say("key add support --scope meter")
    say(f"refund {released} 5 USD --call", key="support")
    assert shop.spent() == (0, 0, 0)


@pytest.mark.parametrize(("words", "cost"), [("5 USD", 10), ("7 USD --idempotency-key race", 8)])
def test_a_claim_is_paid_in_part_just_before_its_waiver(shop, monkeypatch, words, cost):
    (cited,) = shop.call(15)
    before_next_envelope(monkeypatch, lambda: shop.pay_claim(2))
    for _ in range(2):
        say(f"refund {cited} {words} --call")
        assert sum(shop.spent()) == cost


def test_other_corrections_during_a_reprice_are_reported_and_not_doubled(shop, monkeypatch):
    (cited,) = shop.call(10)
    line = f"reprice {cited} --usage output=6 --call"
    before_next_envelope(monkeypatch, lambda: (shop.bob.payments.refund(cited, USD), say(line)))
    assert (data(line)["notices"], shop.spent()) == ([], (6, 0, 0))
    before_next_envelope(monkeypatch, lambda: shop.bob.payments.refund(cited, USD))
    assert "1.00 USD below" in say(line.replace("=6", "=4"))


def test_reconcile_counts_an_open_claim_as_cost(shop):
    (cited,) = shop.call(15)
    assert shop.reconcile(15) == ("underpaid", 5)
    shop.bob.payments.refund(cited, 2 * USD)
    assert shop.reconcile(8) == ("overpaid", 0)
    say(f"refund {cited} --call")
    assert shop.reconcile(0, status=503) == ("refunded", 0)
    assert data(f"reconcile {shop.till.hex()} --log log")["waived"] == str(5 * USD)


@on_a_real_node
def test_older_evidence_does_not_call_a_claim_open(shop):
    shop.call(15)
    shop.reconcile(15, "--save-evidence", "old")
    genesis = next(Path().rglob("genesis.bin"))
    line = f"reconcile --log log --evidence old --genesis {genesis}"
    assert "still owes" in say(line, 1)
    Path("old").write_text(Path("old").read_text().replace("has_claims", "unknown"))
    assert "cannot show" in say(line, 1)


@on_a_real_node
def test_a_closed_account_leaves_the_other_payments_refundable(shop):
    (cited,) = shop.call(20)
    shop.pay_claim(10)
    shop.ann.accounts.close(shop.second)
    assert f"without --call: {cited}," in say(f"refund {cited} 1 USD --call", 3)
    say(f"refund {cited} 1 USD")


@on_a_real_node
def test_a_pruned_card_reprices_only_with_call(shop):
    lines = [Price(NO_CARD, shop.card.model("m"), shop.card.lines[0].meter, USD * 10**6)]
    old = shop.bob.cards.publish("USD", lines, effective_in_s=90).id
    shop.wait(100)
    shop.card = shop.bob.cards.read(old)
    line = f"reprice {shop.call(5)[0]} --usage output=4"
    shop.bob.cards.publish("USD", lines, effective_in_s=90, supersedes=old)
    for _ in range(2):
        shop.wait(8 * DAY_S)
    assert "Add --call" in say(line, 3)
    say(f"{line} --call")
    assert shop.spent() == (4, 0, 0)


@on_a_real_node
def test_history_has_both_sides_of_a_refund_to_the_sellers_own_grant(shop):
    shop.bank.units.issue("USD", shop.till, 10 * USD)
    grant = data(f"grant make {shop.till.hex()} ann 10 USD --ratio 1 --days 1")["grant"]
    (cited,) = shop.call(4)
    say(f"grant claw-back {grant}")
    say(f"refund {cited} 3 USD")
    text = say(f"history {shop.till.hex()}")
    assert text.count("-3.00 USD") == text.count("+3.00 USD") == 1


def test_a_hub_refunds_only_what_is_left_of_an_overcharge(shop):
    shop.bob.payments.refund(shop.call(3, 9)[1], 2 * USD)
    payee = mock.MagicMock(account=shop.till, signer=shop.bob.signer)
    for _ in range(2):
        refunding = refund_overcharge(shop.bob._async_object, shop.hold, shop.ann, payee, 2 * USD)
        assert (blocking_calls.run(refunding), shop.spent()) == (2 * USD, (2, 0, 0))


@pytest.mark.extended
@on_a_real_node
def test_a_part_is_not_shown_as_the_whole_call(shop):
    first, last = shop.call(3, 8)
    for cited, paid in (
        (first, "3.00 USD towards a call priced at 3.00 USD so far, for m: 3 output"),
        (last, "5.00 USD towards a call priced at 8.00 USD, for m: 8 output"),
        (shop.call(2, maximum=2)[0], "2.00 USD for m: 2 output"),
    ):
        say(f"receipt {shop.till.hex()} {cited} -o proof")
        assert f"paid {paid}" in tallystick("verify", "proof")
    assert "towards a call priced at 8.00 USD" in say(f"show {last}", key="ann")
    assert "billed 8.00 USD as the price of the call's whole usage" in say(f"show {last}")
