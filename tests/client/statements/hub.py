"""Simulates a hub with SDK calls: alice is the customer, bob the provider, and hub collects 2 %.

The account names match `tests.client.cluster_profile.open_market`.
"""

import json
from dataclasses import replace
from pathlib import Path

from tallystick import Client
from tallystick.statements.commission import FEE_METER, FEE_MODEL
from tallystick_cli.support.address_book import load_book
from tallystick_ledger.ids import CardId
from tallystick_ledger.records import CaptureSource, NameKind, Overrun, Price, ServedUsage

# Minor units per token.
PRICES = {"input": 1_000, "cache_read": 100, "output": 4_000}
NO_CARD = CardId(bytes(16))


class Hub:
    def __init__(self, directory: Path, customer: Client, provider: Client, hub: Client) -> None:
        self.customer, self.provider, self.hub = customer, provider, hub
        self.log = directory / "requests.jsonl"
        self.log.write_text("")
        book = load_book(directory)
        self.payer, self.account = book.account("till"), book.account("shop")
        self.unit = book.unit("USD")
        self.fees = hub.accounts.open(self.unit).id
        self.model = provider.names.register(NameKind.MODEL, "m-small").id
        self.meters = {name: provider.names.register(NameKind.METER, name).id for name in PRICES}
        self.fee_model = hub.names.register(NameKind.MODEL, FEE_MODEL).id
        self.fee_meter = hub.names.register(NameKind.METER, FEE_METER).id

    def publish(self, notice_s=0.01):
        lines = [
            Price(NO_CARD, self.model, self.meters[name], price * 10**6)
            for name, price in PRICES.items()
        ]
        card = self.provider.cards.publish(self.unit, lines, effective_in_s=notice_s).id
        self.terms = self.provider.cards.read(card).terms(self.model, overrun=Overrun.CAP)
        self.agree(20_000, notice_s)

    def agree(self, rate, notice_s=0.01):
        self.rate = rate
        line = Price(NO_CARD, self.fee_model, self.fee_meter, rate)
        self.fee_card = self.hub.cards.publish(self.unit, [line], effective_in_s=notice_s).id
        self.mandate = self.provider.mandates.give(
            self.account, self.hub.signer.principal, 10**12, expires_in_s=3_600, card=self.fee_card
        ).id

    def reserve(self, maximum=10**8, quote=None, **options):
        terms = replace(quote.terms(self.model), overrun=Overrun.CAP) if quote else self.terms
        held = self.customer.holds.reserve(
            self.payer, self.account, maximum, terms=terms, quote=quote, **options
        )
        return held.id

    def capture(self, hold, source=CaptureSource.PROVIDER_REPORTED, prices=PRICES, **counts):
        amount = sum(prices[name] * count for name, count in counts.items())
        lines = tuple(sorted((self.meters[name], count) for name, count in counts.items()))
        usage = ServedUsage(lines=lines)
        return self.provider.holds.capture(
            hold, amount, final=True, usage=usage, source=source, cap=True
        )

    def serve(self, hold, prompt=100, output=10, suffix="", cached=None, **more):
        usage = {"prompt_tokens": prompt, "completion_tokens": output}
        if cached is not None:
            usage["prompt_tokens_details"] = {"cached_tokens": cached}
        line = {"id": f"chatcmpl-{hold.hex()}{suffix}", "usage": usage, **more}
        with self.log.open("a") as file:
            file.write(json.dumps(line) + "\n")

    def call(self):
        """Serves and pays a call of 140,000 minor units, and returns its sequence number."""
        hold = self.reserve()
        self.serve(hold)
        return self.capture(hold, input=100, output=10).sequence

    def leave_unpaid(self):
        hold = self.reserve()
        self.serve(hold)
        self.provider.holds.release(hold)
        return hold

    def collect(self, routed):
        return self.hub.payments.meter(
            self.account,
            self.fees,
            routed * self.rate // 10**6,
            card=self.fee_card,
            model=self.fee_model,
            usage=ServedUsage(lines=((self.fee_meter, routed),)),
            mandate=self.mandate,
        ).sequence
