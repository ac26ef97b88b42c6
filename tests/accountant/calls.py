"""The ways in which a story's calls run. Each step returns its call."""

import time
from contextlib import ExitStack

from tests.accountant.ledger import DAY_S, SECOND, USD
from tests.accountant.market import METERS, MODELS, PLENTY, TRADES
from tests.accountant.model import Call, owner, price, unit

from tallystick import (
    CaptureSource,
    CardTerms,
    HistoryFilter,
    Kind,
    Outcome,
    Overrun,
    ServedUsage,
)
from tallystick.holding.sizing import PastCaptures, RollingP95
from tallystick_ledger.ids import NO_ID

_LIFE_S = 900
_TAGS = ("", "a1" * 16, "b2" * 16)


def usage_text(usage):
    return ",".join(f"{meter}={count}" for meter, count in usage.items())


def part_of(usage, part, whole):
    """Returns the usage after a part of the output."""
    return usage | {"output": usage["output"] * part // whole}


def is_morning(at_ns):
    return at_ns // SECOND % DAY_S < DAY_S // 2


class Caller:
    """Runs one call, whose final usage is `usage`, at the price `cost`."""

    def __init__(self, market, situation, trade=None):
        self.market, self.books, self.rng = market, market.books, market.rng
        self.holds = market.client.holds
        customer, seller = trade or self.rng.choice(TRADES)
        self.payer, self.payee = market.key(customer), market.key(seller)
        self.accounts = market.ids[customer], market.ids[seller]
        for call in self.books.calls:  # an open claim would block the hold
            if call.debt and (call.customer, owner(call.seller)) == (customer, owner(seller)):
                pay_claim(market, call, call.debt)
        self.card, prices = market.card(seller)
        if not trade and len(market.months) < 3 and self.rng.random() < 0.12:
            market.wait_for_month_end(45)
        elif -time.time_ns() // SECOND % (DAY_S // 2) < 30:  # the hour at the start must be certain
            market.wait(60)
        model = self.rng.choice(MODELS)
        factor = 2 if model == "timed" and is_morning(time.time_ns()) else 1
        prices = {meter: factor * each for meter, each in prices.items()}
        self.call = Call(customer, seller, model, prices, {situation}, time.time_ns(), self.card)
        self.names = market.names[owner(seller)]
        self.usage = {meter: self.rng.randrange(10**4, 10**6) for meter in METERS}
        self.cost = price(self.usage, prices)
        self.tag = self.rng.choice(_TAGS)

    def signing(self):
        """Returns the options with which the payer signs, or the payee under a mandate."""
        if self.rng.random() < 0.6:
            return {"signer": self.payer}
        self.call.situations.add("mandate")
        terms = {"expires_in_s": DAY_S, "signer": self.payer}
        mandate = self.market.client.mandates.give(self.accounts[0], self.payee, PLENTY, **terms)
        return {"signer": self.payee, "mandate": mandate.id}

    def tagging(self):
        self.call.tag = self.tag
        return {"end_user": bytes.fromhex(self.tag)} if self.tag else {}

    def reserve(self, maximum, *, allows_overrun=False, **options):
        options, policy = options if "signer" in options else options | self.signing(), {}
        if allows_overrun:
            self.call.is_capped = "mandate" in options
            debt = {"overrun": Overrun.DEBT, "debt_limit": PLENTY // 100}
            policy = {"overrun": Overrun.CAP} if self.call.is_capped else debt
        self.terms = CardTerms(self.card, self.names[self.call.model], **policy, **self.tagging())
        options.setdefault("expires_in_s", _LIFE_S)
        hold = self.holds.reserve(*self.accounts, maximum, terms=self.terms, **options)
        self.market.booked(hold.receipt)
        self.call.hold = hold.id
        self.books.reserve(self.call, hold.maximum)
        return hold

    def meanwhile(self):
        """Lets two minutes pass during the call, in which its prices or its grants may end."""
        if self.rng.random() < 0.3:
            self.market.change_prices(self.call.seller)
            self.call.situations.add("price change")
        if self.rng.random() < 0.15:
            self.market.end_grants(self.call.reserved)
        self.market.wait(120)

    def capture(self, usage, *, final=True):
        options = {"final": final, "cap": self.call.is_capped, "signer": self.payee}
        done = self.holds.capture_usage(self.call.hold, usage_text(usage), **options)
        self.books.capture(self.call, self.market.booked(done.receipt), usage)
        if final:
            self.books.close(self.call)
        return self.call

    def capture_in_parts(self, count):
        for part in range(1, count + 1):
            self.capture(part_of(self.usage, part, count), final=part == count)
        return self.call

    def capture_beyond_hold(self):
        """Makes the final capture, often from an account that is nearly empty."""
        customer = self.call.customer
        # Under a mandate, a late capture that the balance does not cover is rejected.
        if unit(customer) == "IOU" or self.call.is_capped or self.rng.random() < 0.2:
            return self.capture(self.usage)
        spent = self.books.available(customer) - self.rng.choice((0, self.cost // 9))
        self.market.transfer((customer, self.call.seller), spent)
        self.capture(self.usage)
        self.market.top_up(customer)
        if self.call.debt:
            self.call.situations.add("claim")
            if self.rng.random() < 0.5:
                pay_claim(self.market, self.call)
        return self.call

    def book_timed_records(self, reports, estimates=()):
        """Books the records that the SDK has timed. Each capture must be a report."""
        call, reported = self.call, {price(each, self.call.prices): each for each in reports}
        kinds = Kind.EXTEND, Kind.CAPTURE, Kind.RELEASE, Kind.REFUND
        wanted = HistoryFilter(kinds, Outcome.EXECUTED, since_ns=self.books.now_ns)
        options = {"wanted": wanted, "oldest_first": True, "with_conts": True, "signer": self.payee}
        for entry in self.market.client.history(self.accounts[1], **options):
            number, record = self.market.booked(entry), entry.record
            if entry.kind is Kind.CAPTURE:
                assert record.amount in reported, "the SDK captured a usage that nobody reported"
                usage = reported[record.amount]
                self.books.capture(call, number, usage, is_estimate=usage in estimates)
            elif entry.kind is Kind.EXTEND and record.hold == call.hold:
                self.books.extend(call, call.maximum + record.additional)
            elif entry.kind is Kind.REFUND:
                (cited,) = (each for each in call.payments if each.number == record.cited)
                self.books.refund(cited, record.amount)
                call.situations.add("excess")


def short(market):
    caller = Caller(market, "short")
    caller.reserve(caller.cost * market.rng.choice((1, 2, 20)))
    caller.meanwhile()
    return caller.capture_in_parts(market.rng.choice((1, 1, 3)))


def metered(market):
    caller = Caller(market, "metered")
    call, names = caller.call, caller.names
    lines = tuple(sorted((names[meter], count) for meter, count in caller.usage.items()))
    terms = {"card": caller.card, "model": names[call.model], **caller.signing()}
    terms |= caller.tagging()
    usage = ServedUsage(NO_ID, NO_ID, lines)
    receipt = market.client.payments.meter(*caller.accounts, caller.cost, usage=usage, **terms)
    number = market.booked(receipt)
    market.books.reserve(call, caller.cost)
    market.books.capture(call, number, caller.usage)
    return call


def dated(market):
    """Reports a usage after a price change. It costs what it did when it was used."""
    caller = Caller(market, "metered")
    call, used_ns = caller.call, time.time_ns()
    market.change_prices(call.seller)
    market.wait(market.rng.choice((60, DAY_S // 2, 6 * DAY_S)))
    terms = {"model": call.model, "usage": usage_text(caller.usage), **caller.signing()}
    if "mandate" not in terms:  # a payer cannot read whose account it pays
        terms["card"] = caller.card
    receipt = market.client.payments.meter(*caller.accounts, occurred_at_ns=used_ns, **terms)
    number = market.booked(receipt)
    market.books.reserve(call, caller.cost)
    market.books.capture(call, number, caller.usage)
    return call


def twins(market):
    """Serves the same usage under two holds. Their sizes and captures change nobody's total."""
    caller, changes = Caller(market, "short", ("lab.usd", "shop.usd")), []
    first = caller.call

    def balances():
        accounts = first.customer, first.seller
        return [
            market.client.accounts.balance(market.ids[x], signer=market.key(x)) for x in accounts
        ]

    for factor, count in (1, 1), (market.rng.randrange(2, 50), market.rng.randrange(2, 6)):
        terms = first.model, first.prices, {"short"}, first.started_ns, first.card
        caller.call, before = Call(first.customer, first.seller, *terms), balances()
        caller.reserve(factor * caller.cost)
        caller.capture_in_parts(count)
        changes.append([new - old for old, new in zip(before, balances(), strict=True)])
    assert changes == [[-caller.cost, caller.cost]] * 2
    return caller.call


def growing(market):
    caller, past = Caller(market, "growing"), PastCaptures()
    past.add(caller.accounts[1], "", caller.cost // 5)
    sizing = RollingP95(past, min_samples=1)
    with caller.reserve(2 * caller.cost, sizing=sizing, payee=caller.payee) as hold:
        caller.meanwhile()
        for part in (1, 2, 3):
            hold.observe_usage(usage_text(part_of(caller.usage, part, 3)))
    caller.book_timed_records([caller.usage])
    market.books.close(caller.call)
    assert caller.call.cost == caller.cost
    return caller.call


def overrun(market):
    caller = Caller(market, "overrun")
    caller.reserve(caller.cost // 2, allows_overrun=True)
    if market.rng.random() < 0.4:
        caller.capture({"input": 1_000}, final=False)
    caller.meanwhile()
    return caller.capture_beyond_hold()


def late(market):
    caller = Caller(market, "late")
    caller.reserve(2 * caller.cost, allows_overrun=True)
    if market.rng.random() < 0.4:
        caller.capture({"input": 1_000}, final=False)
    caller.meanwhile()
    market.wait(_LIFE_S)
    market.books.close(caller.call)
    return caller.capture_beyond_hold()


def joint_expiry(market, customers=()):
    """Several customers' holds expire at one record, as after a crash of the seller."""
    customers = customers or market.rng.sample(("ann.usd", "ann.usd2", "bob.usd", "lab.usd"), 3)
    callers = [Caller(market, "joint expiry", (each, "shop.usd")) for each in customers]
    for caller in callers:
        caller.reserve(USD)
    market.wait(2 * _LIFE_S)
    for caller in callers:
        market.books.close(caller.call)


def long(market, situation="long"):
    """Streams for up to an hour, while the SDK renews the hold and captures."""
    caller, rng = Caller(market, "long"), market.rng
    call, usage = caller.call, caller.usage
    life_s, count = rng.choice(((60, 3), (60, 8), (900, 4), (900, 11)))
    call.situations.add(situation)
    counted, source = usage, CaptureSource.PROVIDER_REPORTED
    if situation != "long":
        percent = rng.choice((50, 110, 900))
        prompt, output = usage["input"] + usage["cache_read"], usage["output"]
        counted = {"input": prompt * percent // 100, "output": output * percent // 100}
        source = CaptureSource.GATEWAY_COUNTED
        call.situations.add("high estimate" if percent > 100 else "low estimate")
    reports = [part_of(counted, part, count + 1) for part in range(1, count + 1)]
    with ExitStack() as stack:
        maximum = caller.cost + price(counted, call.prices)
        hold = _open_stream(caller, stack, maximum, life_s, may_accept=situation != "long")
        if life_s == _LIFE_S and rng.random() < 0.5:
            market.change_prices(call.seller)
            call.situations.add("price change")
        for report in reports:
            hold.observe_usage(usage_text(report), source=source)
            market.node.stream_for(life_s * 3 // 10)
        if situation == "killed":
            market.node.abandon(hold)
        else:
            hold.observe_usage(usage_text(usage))
            hold.end()
    without_prompt = [{"output": each["output"]} for each in reports if source.is_estimate]
    estimates = [*reports, *without_prompt] if source.is_estimate else []
    caller.book_timed_records([*reports, *without_prompt, usage], estimates)
    if situation == "killed":
        market.wait(2 * life_s)
        assert 0 < call.cost <= price(reports[-1], call.prices), "more than the last report"
    else:
        call.served = usage
        assert call.cost == caller.cost, "a long call did not cost its final usage"
    market.books.close(call)
    assert not [*caller.holds.list_open(caller.accounts[0], signer=caller.payer)]
    return call


def _open_stream(caller, stack, maximum, life_s, *, may_accept):
    """Returns the provider's handle, of its own hold or of one that the customer renews."""
    if not may_accept or caller.rng.random() < 0.6:
        return stack.enter_context(caller.reserve(maximum, expires_in_s=life_s, payee=caller.payee))
    caller.call.situations.add("accepted")
    placed = stack.enter_context(caller.reserve(maximum, expires_in_s=life_s, signer=caller.payer))
    accounts = dict(zip(("payer_account", "payee_account"), caller.accounts, strict=True))
    needs = {"terms": caller.terms, "min_amount": maximum, "duration_s": 10}
    accepted = caller.holds.accept(placed.id, **accounts, **needs, signer=caller.payee)
    return stack.enter_context(accepted)


def estimated(market):
    return long(market, "estimated")


def killed(market):
    return long(market, "killed")


def pay_claim(market, call, amount=0):
    """Pays all or a part of a claim, if possible from another account, or has it waived."""
    claims, rng = market.client.claims, market.rng
    if rng.random() < 0.2:
        claims.waive(call.hold, signer=market.key(call.seller))
        call.debt = 0
        return
    amount = amount or rng.choice((call.debt, call.debt // 3))
    payer = rng.choice(("ann.usd", "ann.usd2")) if "ann.usd" in call.customer else call.customer
    receipt = claims.pay(call.hold, amount, market.ids[payer], signer=market.key(payer))
    market.books.pay(call, market.booked(receipt), payer, amount)
    call.debt -= amount
    call.situations.add("paid claim")


def buy(market, customer, capture_count=1):
    caller = Caller(market, "short", (customer, "shop.usd"))
    caller.reserve(caller.cost)
    return caller.capture_in_parts(capture_count)


def buy_on_credit(market, customer):
    caller = Caller(market, "overrun", (customer, "shop.usd"))
    caller.reserve(caller.cost // 2, allows_overrun=True, signer=caller.payer)
    market.transfer((customer, "lab.usd"), market.books.available(customer))
    return caller.capture(caller.usage)
