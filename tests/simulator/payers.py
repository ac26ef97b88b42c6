"""A payer and a payee with accounts of their own, and each SDK method that pays between them."""

from collections.abc import Awaitable, Callable
from functools import partial

from tests.simulator.simulation import Simulation

import tallystick as ts

FUNDS = 10**15
VALID_S = 6.0
_CORRECTIONS = 12  # more attempts to reprice, or to claw back, than a run makes
_LARGE = 10**7  # above the amount of any payment
Pay = Callable[..., Awaitable[ts.Receipt]]


class Payers:
    """`keyed` and `unkeyed` map names to functions of an amount and the method's options."""

    @classmethod
    async def open(cls, simulation: Simulation) -> "Payers":
        self = cls()
        self.simulation = simulation
        self.payer, self.payee = (each.signer for each in simulation.customers.parties[:2])
        self.client = client = simulation.client(self.payer)
        self.provider = simulation.client(
            self.payee, batch_captures=True, batch_holds=True, valid_for_s=VALID_S
        )
        self.unit = unit = simulation.founded.unit
        self.operator = simulation.client(simulation.ledger.operator)
        coin = (await self.operator.units.create("COIN", 0, self.payer.principal)).id
        self.mine, self.theirs, self._wallet, self._stock = [
            (await client.accounts.open(each, signer=owner)).id
            for each in (unit, coin)
            for owner in (self.payer, self.payee)
        ]
        self.accounts = self.mine, self.theirs
        await client.units.issue(unit, self.mine, FUNDS)
        await client.units.issue(coin, self._stock, FUNDS + 1)
        self._large = await client.payments.transfer(*self.accounts, FUNDS // 2)
        self.model, self._meter = [
            (await client.names.register(kind, text, signer=self.payee)).id
            for kind, text in ((ts.NameKind.MODEL, "model"), (ts.NameKind.METER, "input"))
        ]
        self.channel = await client.channels.open(
            *self.accounts, FUNDS // 8, ts.SigningKey(b"v" * 32), add_key=True
        )
        self._hold = await client.holds.reserve(*self.accounts, FUNDS // 9, expires_in_s=3_000)
        await self._charge_by_card()
        self._grants = [
            (await client.grants.make(self.mine, self.payee, 1, ends_in_s=3_000)).id
            for _ in range(_CORRECTIONS)
        ]
        self.clawed_back: dict[bytes, int] = {}  # the amount that stands for each grant
        client._connection.valid_for_s = VALID_S
        self._offer = {"cap": FUNDS, "valid_for_s": 900}
        self._offer["environment"] = client._connection.environment
        return self

    async def _charge_by_card(self) -> None:
        """Makes charges that can be repriced, and a claim that can be paid."""
        client, as_payee = self.client, {"signer": self.payee}
        price = ts.Price(bytes(16), self.model, self._meter, 10**6)
        card = (await client.cards.publish(self.unit, [price], effective_in_s=65, **as_payee)).id
        await self.simulation.sleep(66)
        self._priced = {"card": card, "model": self.model}
        usage = self._usage(_LARGE)
        self._charges = [
            await client.payments.meter(*self.accounts, _LARGE, usage=usage, **self._priced)
            for _ in range(_CORRECTIONS)
        ]
        poor = (await client.accounts.open(self.unit)).id
        await client.units.issue(self.unit, poor, 1)
        terms = ts.CardTerms(card, self.model, overrun=ts.Overrun.DEBT, debt_limit=_LARGE)
        self._claim = (await client.holds.reserve(poor, self.theirs, 1, terms=terms)).id
        await client.holds.capture(self._claim, _LARGE, final=True, usage=usage, **as_payee)

    @property
    def keyed(self) -> dict[str, Pay]:
        client = self.client
        grant = partial(client.grants.make, self.mine, self.payee, ends_in_s=900)
        channel = partial(client.channels.open, *self.accounts, key=self.channel.key)
        return {
            "transfer": partial(client.payments.transfer, *self.accounts),
            "issue": partial(client.units.issue, self.unit, self.mine),
            "burn": partial(client.units.burn, self.unit, self.mine),
            "refund": partial(client.payments.refund, self._large.sequence, signer=self.payee),
            "exchange": self._exchange,
            "meter": self._pay_for_usage,
            "reserve": _receipt_of(self.reserve),
            "grant": _receipt_of(grant),
            "channel": _receipt_of(channel),
        }

    @property
    def unkeyed(self) -> dict[str, Pay]:
        client = self.client
        return self.keyed | {
            "send": lambda amount, **more: client.send(ts.Transfer(*self.accounts, amount), **more),
            "submit": self._submit,
            "top_up": partial(client.channels.top_up, self.channel.id),
            "extend": partial(client.holds.extend, self._hold.id),
            "capture": partial(client.holds.capture, self._hold.id, signer=self.payee),
            "redeem": self._redeem,
            "redeem_many": self._redeem_many,
            "claim": partial(client.claims.pay, self._claim, debit_account=self.mine),
            "reprice": self._reprice,
            "claw_back": self._claw_back,
        }

    def seal(self, *amounts: int, valid_for_s: float = VALID_S) -> ts.Stored:
        draft = self.client.draft(valid_for_s=valid_for_s)
        for amount in amounts:
            draft.add(ts.Transfer(*self.accounts, amount))
        return draft.seal()

    async def transfer_many(self, amounts, **options) -> ts.BatchResult:
        columns = self.mine * len(amounts), self.theirs * len(amounts), amounts
        return await self.client.payments.transfer_many(*columns, **options)

    def quote(self, price: int = 1) -> ts.Quote:
        """Returns a quote with a new nonce and expiry, as a program gets for each attempt."""
        lines = [ts.QuoteLine(self.model, self._meter, price * 10**6)]
        parties = self.payee, self.client.ledger_id, self.payer.principal
        return ts.make_quote(*parties, self.unit, lines, **self._offer)

    def reserve(self, amount: int, price: int = 1, **options) -> ts.Reservation:
        quote = self.quote(price)
        terms = {"terms": quote.terms(self.model), "quote": quote, "expires_in_s": 900}
        return self.client.holds.reserve(*self.accounts, amount, **terms, **options)

    async def charge_in_block(self, amount: int, **options) -> None:
        hold = self.client.holds.reserve(*self.accounts, _LARGE, payee=self.payee, **options)
        async with hold as held:
            await held.capture(amount)

    async def capture_shared(self, amount: int, **options) -> ts.Receipt:
        return await self.provider.holds.capture(self._hold.id, amount, **options)

    def reserve_shared(self, amount: int, **options) -> ts.Reservation:
        keys = {"signer": self.payer, "payee": self.payee}
        return self.provider.holds.reserve(*self.accounts, amount, **keys, **options)

    def _usage(self, count: int) -> ts.ServedUsage:
        return ts.ServedUsage(lines=((self._meter, count),))

    async def _reprice(self, amount: int, **options) -> ts.Receipt:
        options |= self._priced | {"usage": self._usage(amount), "signer": self.payee}
        return await self.client.payments.reprice(self._charges.pop().sequence, amount, **options)

    async def _claw_back(self, amount: int, **options) -> ts.Receipt:
        grant = self._grants.pop()
        self.clawed_back[grant] = amount
        return await self.client.grants.claw_back(grant, **options)

    async def _pay_for_usage(self, amount: int, **options) -> ts.Receipt:
        options |= {"quote": self.quote(), "occurred_at_ns": self.client.now_ns()}
        usage = self._usage(amount)
        meter = self.client.payments.meter
        return await meter(*self.accounts, amount, model=self.model, usage=usage, **options)

    async def _exchange(self, amount: int, **options) -> ts.Receipt:
        sides = self.payee, self.client.ledger_id, self._stock, self.theirs
        options["quote"] = ts.make_exchange_quote(*sides, 1, 1, **self._offer)
        return await self.client.payments.exchange(self.mine, self._wallet, amount, **options)

    async def _submit(self, amount: int, **options) -> ts.Receipt:
        return (await self.client.submit(self.seal(amount), **options)).require_ok()

    async def _redeem(self, amount: int, **options) -> ts.Receipt:
        voucher = self.channel.voucher(amount)
        return await self.client.channels.redeem(voucher, signer=self.payee, **options)

    async def _redeem_many(self, amount: int, **options) -> ts.Receipt:
        vouchers = [self.channel.voucher(amount)]
        (only,) = await self.client.channels.redeem_many(vouchers, signer=self.payee, **options)
        return only.receipt.require_ok()


def _receipt_of(create) -> Pay:
    async def pay(amount: int, **options) -> ts.Receipt:
        return (await create(amount, **options)).receipt

    return pay
