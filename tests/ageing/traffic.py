"""A buyer, a seller and a sponsor who use every record kind that needs no operator."""

import time
from decimal import Decimal

import pytest
from tests.ageing import clock
from tests.ageing.clock import DAY_S
from tests.ageing.ledger import USD, Ledger

from tallystick import (
    CardTerms,
    Destination,
    InsufficientFunds,
    LimitOf,
    NameKind,
    Overrun,
    Price,
    QuoteLine,
    Scope,
    ServedUsage,
    Signer,
    make_exchange_quote,
    make_quote,
)
from tallystick_ledger.ids import NO_ID
from tallystick_ledger.limits import MAX_SETTLED_WINDOWS, PRICE_UNITS
from tallystick_ledger.records import Card, Take

NOTICE_S = 300  # of a rate card
_PARTIES = ("buyer.USD", "seller.USD")


class Traffic:
    """`charges`, `card`, `grant` and `channel` identify what the latest burst has made."""

    def __init__(self, ledger: Ledger, burst_count: int) -> None:
        self.charges: dict[str, int] = {}
        self.card = self.grant = self.channel = NO_ID
        self._ledger, self._client, self._keys = ledger, ledger.client, ledger.keys
        self._rng = ledger.rng
        self._window_count = MAX_SETTLED_WINDOWS // burst_count + 1
        self._price = 0  # of one token
        self._refundable: list[tuple[float, int]] = []
        ledger.command("unit new EUR --issuer treasury --exponent 9")
        ledger.command("unit new IOU --issuer treasury --exponent 9 --settled-in USD")
        for name in ("buyer", "seller", "sponsor"):
            ledger.register(name)
            ledger.open_account(name, funds=10_000 * USD)
            ledger.add_key(name, Scope.SPEND)
        for name in ("buyer", "seller"):
            ledger.open_account(name, "EUR", 10_000 * USD)
            self._join_netting(name, ledger.open_account(name, "IOU"))
        ledger.register("forgetful")
        ledger.open_account("treasury")
        ledger.add_key("seller", Scope.METER)
        ledger.add_key("seller", Scope.PRICE)
        names = (NameKind.MODEL, "m"), (NameKind.METER, "input"), (NameKind.PROVIDER, "seller-inc")
        ids = self._client.names.ensure(names, signer=self._keys["seller"])
        self._model, self._meter = ids[names[0]], ids[names[1]]
        # A rotation chain's first key is never pruned, so it signs nothing else.
        for name in ("buyer", "sponsor", "buyer.spend", "seller.meter"):
            ledger.rotate(name)

    def burst(self) -> None:
        self._change_prices()
        self._reprice_after_hours()
        steps = [
            *(self._pay, self._exchange, self._charge, self._quote, self._mandate, self._overrun),
            *(self._stream, self._subsidize, self._delegate, self._net, self._recover),
        ]
        self._rng.shuffle(steps)
        for step in steps:
            step()
        self._correct()
        for name in ("buyer.spend", "seller.meter", "seller.price", "sponsor.spend") * 2:
            self._ledger.rotate(name)
        for name in ("buyer", "sponsor"):
            self._ledger.rotate(name)

    def charge_with_grant(self, lifetime_s: int) -> int:
        """Returns a new charge of which a grant has paid a quarter."""
        terms = {"ends_in_s": lifetime_s, "ratio": Decimal("0.25"), "signer": self._keys["sponsor"]}
        self._client.grants.make("sponsor.USD", "buyer", 5 * USD, **terms)
        hold, usage = self._reserve(terms=CardTerms(self.card, self._model)), self._usage(4_000)
        options = {"usage": usage, "final": True, "signer": self._keys["seller.meter"]}
        return self._client.holds.capture(hold, 4_000 * self._price, **options).sequence

    def charge_by_new_card(self) -> tuple[int, int]:
        """Returns a new charge for at least 100 tokens, and the price of a token."""
        self._change_prices()
        return self._capture(self._reserve(terms=CardTerms(self.card, self._model))), self._price

    def _amount(self) -> int:
        return self._rng.randrange(1_000, USD)

    def _usage(self, token_count: int) -> ServedUsage:
        return ServedUsage(NO_ID, NO_ID, ((self._meter, token_count),))

    def _reserve(self, maximum: int = USD, by: str = "buyer.spend", **options) -> bytes:
        return self._client.holds.reserve(*_PARTIES, maximum, signer=self._keys[by], **options).id

    def _capture(self, hold: bytes, price: int = 0) -> int:
        count, signer = self._rng.randrange(100, 10_000), self._keys["seller.meter"]
        amount, usage = count * (price or self._price), self._usage(count)
        capture = self._client.holds.capture
        return capture(hold, amount, usage=usage, final=True, signer=signer).sequence

    def _change_prices(self) -> None:
        """Supersedes the rate card, and abandons a draft."""
        self._price, signer = self._rng.randrange(100, 5_000), self._keys["seller.price"]
        lines = [Price(NO_ID, self._model, self._meter, self._price * PRICE_UNITS)]
        self.card = self._client.cards.publish(
            "USD", lines, effective_in_s=NOTICE_S, supersedes=self.card, signer=signer
        ).id
        unit, from_ns = self._ledger.book.unit("USD"), time.time_ns() + DAY_S * 10**9
        self._client.send(Card(unit, from_ns, 1, self._rng.randbytes(32)), signer=signer)
        clock.jump(2 * NOTICE_S)

    def _pay(self) -> None:
        client, treasury, spender = self._client, self._keys["treasury"], self._keys["buyer.spend"]
        client.units.issue("USD", "treasury.USD", USD, signer=treasury)
        client.units.burn("USD", "treasury.USD", self._amount(), signer=treasury)
        client.units.set_credit_limit("USD", "buyer.USD", self._amount(), signer=treasury)
        for name in ("idempotency_key", "reference"):
            options = {name: f"rent {clock.Month.current()}"}
            client.payments.transfer(*_PARTIES, self._amount(), **options, signer=spender)
        with pytest.raises(InsufficientFunds):
            client.payments.transfer(*_PARTIES, 10**6 * USD, signer=spender)

    def _exchange(self) -> None:
        client, accounts = (
            self._client,
            map(self._ledger.book.account, ("seller.EUR", "seller.USD")),
        )
        quote = make_exchange_quote(
            self._keys["seller"], client.ledger_id, *accounts, 9, 10, cap=USD, valid_for_s=DAY_S
        )
        client.payments.exchange(
            "buyer.USD", "buyer.EUR", self._amount(), quote=quote, signer=self._keys["buyer.spend"]
        )

    def _charge(self) -> None:
        """Captures one hold, releases a cross-ledger one, and leaves one to expire."""
        hold = self._reserve(terms=CardTerms(self.card, self._model))
        self._client.send(Take(hold), signer=self._keys["seller.meter"])
        self._client.holds.extend(hold, self._amount(), signer=self._keys["buyer.spend"])
        self.charges["card"] = self._capture(hold)
        destination = Destination(b"else", self._rng.randbytes(16), self._amount())
        hold = self._reserve(destination=destination)
        self._client.holds.release(hold, signer=self._keys["seller.meter"])
        self._reserve(self._amount(), expires_in_s=DAY_S)

    def _quote(self) -> None:
        """Uses a quote twice. Only the first hold contains its prices."""
        price, book = self._price // 2, self._ledger.book
        lines = [QuoteLine(self._model, self._meter, price * PRICE_UNITS)]
        terms = self._client.ledger_id, book.principal("buyer"), book.unit("USD"), lines
        quote = make_quote(self._keys["seller.price"], *terms, cap=9 * USD, valid_for_s=DAY_S)
        for attached in (quote, None):
            hold = self._reserve(terms=quote.terms(self._model), quote=attached)
            self.charges["quote"] = self._capture(hold, price)

    def _mandate(self) -> None:
        client, buyer, seller = self._client, self._keys["buyer"], self._keys["seller.meter"]
        mandate, cancelled = (
            client.mandates.give(
                "buyer.USD", "seller", 9 * USD, expires_in_s=DAY_S, signer=buyer
            ).id
            for _ in range(2)
        )
        client.mandates.end(cancelled, signer=buyer)
        terms = CardTerms(self.card, self._model)
        self._capture(self._reserve(by="seller.meter", terms=terms, mandate=mandate))
        options = {"card": self.card, "model": self._model, "signer": seller}
        self.charges["meter"] = cited = client.payments.meter(
            *_PARTIES, 900 * self._price, usage=self._usage(900), mandate=mandate, **options
        ).sequence
        client.payments.reprice(cited, 800 * self._price, usage=self._usage(800), **options)

    def _overrun(self) -> None:
        """Captures more than a hold from a frozen account, which leaves a claim."""
        terms = CardTerms(self.card, self._model, overrun=Overrun.DEBT, debt_limit=USD)
        hold = self._reserve(1_000, terms=terms)
        self._client.accounts.freeze("buyer.USD", signer=self._keys["buyer"])
        self._capture(hold)
        self._client.accounts.unfreeze("buyer.USD", signer=self._keys["buyer"])
        self._client.claims.pay(hold, 500, "buyer.USD", signer=self._keys["buyer"])
        self._client.claims.waive(hold, signer=self._keys["seller"])

    def _stream(self) -> None:
        channels, buyer, seller = self._client.channels, self._keys["buyer"], self._keys["seller"]
        key = self._ledger.new_key()
        channel = channels.open(*_PARTIES, USD, key, add_key=True, signer=buyer)
        channels.top_up(channel.id, self._amount(), signer=buyer)
        channels.redeem(channel.voucher(self._amount()), signer=seller)
        channels.close(channel.id, signer=seller)
        self._client.keys.revoke(key.public_key, signer=buyer)
        self.channel = channel.id

    def _subsidize(self) -> None:
        """Pays a charge from two grants. One is clawed back, and the other left to expire."""
        grants, sponsor = self._client.grants, self._keys["sponsor"]
        sellers = grants.make_list([self._keys["seller"].principal], signer=sponsor).id
        terms = {"ends_in_s": 9 * DAY_S, "ratio": Decimal("0.25"), "providers": sellers}
        for is_related in (True, False):
            grants.relate("buyer", "seller", related=is_related, signer=sponsor)
            self.grant = grants.make("sponsor.USD", "buyer", 5 * USD, **terms, signer=sponsor).id
        self._capture(self._reserve(terms=CardTerms(self.card, self._model)))
        grants.claw_back(self.grant, signer=sponsor)

    def _delegate(self) -> None:
        client, buyer, key = self._client, self._keys["buyer"], self._ledger.new_key()
        client.keys.add(key, Scope.SPEND, signer=buyer)
        client.keys.delegate(key.public_key, self._keys["buyer.spend"].public_key, signer=buyer)
        client.limits.set(LimitOf.key(key.public_key), "USD", 5 * USD, signer=buyer)
        hold = client.holds.reserve(*_PARTIES, USD, signer=Signer(key, buyer.principal)).id
        client.holds.capture(hold, self._amount(), final=True, signer=self._keys["seller.meter"])
        client.keys.kill(key.public_key, signer=buyer)

    def _join_netting(self, name: str, account: bytes | str) -> None:
        self._client.netting.admit("IOU", account, 100 * USD, signer=self._keys["treasury"])
        self._client.netting.join(account, f"{name}.USD", 100 * USD, signer=self._keys[name])

    def _net(self) -> None:
        """Settles windows, in the first of which a member defaults. Another joins and leaves."""
        client, buyer, treasury = self._client, self._keys["buyer"], self._keys["treasury"]
        client.payments.transfer("buyer.IOU", "seller.IOU", self._amount(), signer=buyer)
        for window in range(1 + self._window_count):
            client.netting.close_window("IOU", signer=treasury)
            if window == 0:
                client.accounts.freeze("buyer.USD", signer=buyer)
                client.netting.fail_member("IOU", "buyer.IOU", signer=treasury)
                client.accounts.unfreeze("buyer.USD", signer=buyer)
            client.netting.settle_window("IOU", signer=treasury)
        self._join_netting("buyer", "buyer.IOU")
        account = client.accounts.open("IOU", signer=self._keys["sponsor"]).id
        self._join_netting("sponsor", account)
        client.accounts.close(account, signer=self._keys["sponsor"])

    def _recover(self) -> None:
        """Vetoes one key recovery, and starts one that completes before the next burst."""
        ledger, keys, owner = self._ledger, self._client.keys, self._keys["forgetful"]
        vetoed, key = ledger.new_key(), ledger.new_key()
        signer = self._keys.get("forgetful.recovery") or ledger.add_key("forgetful", Scope.RECOVERY)
        keys.recover(vetoed, signer=signer)
        keys.veto(vetoed.public_key, signer=owner)
        keys.recover(key, signer=ledger.add_key("forgetful", Scope.RECOVERY))
        ledger.save_key("forgetful", key, owner.principal)

    def _correct(self) -> None:
        """Disputes a new charge, and refunds those of the last 80 days, which may be sealed."""
        client, seller, cited = self._client, self._keys["seller.meter"], self.charges["quote"]
        client.disputes.open(cited, 1_000, signer=self._keys["buyer.spend"])
        client.disputes.answer(cited, self._rng.randrange(1_000), signer=seller)
        self._refundable.append((time.time() + 80 * DAY_S, self.charges["meter"]))
        for until_s, sequence in self._refundable:
            if time.time() < until_s:
                client.payments.refund(sequence, self._rng.randrange(1, 1_000), signer=seller)

    def _reprice_after_hours(self) -> None:
        """Reprices a charge whose hold has been pruned."""
        cited = self._capture(self._reserve(terms=CardTerms(self.card, self._model)))
        clock.jump(2 * 3_600)
        self._client.payments.transfer(*_PARTIES, self._amount(), signer=self._keys["buyer.spend"])
        self._ledger.command(f"reprice {cited} --usage input=50 -k seller")
