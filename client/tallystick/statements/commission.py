"""Computes a hub's commission from the history of a provider's account.

The hub publishes a fee card with one model and one meter: the amount routed, in minor units. Its
price per million is the rate, so 20,000 is 2 %. The commission is that price for the running total
of the account's captures, less refunds of them, and so is rounded once. The hub that collects it
and the provider that checks it both use this module.
"""

from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import Final

from tallystick import limits
from tallystick.async_client import AsyncClient
from tallystick.keys.keyfile import Signer
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick.reading.price_comparison import ListedCard
from tallystick_ledger.ids import AccountId, CardId
from tallystick_ledger.records import DisputeAnswer, Kind, Meter, Refund, Reprice
from tallystick_ledger.results import Cause

FEE_MODEL: Final = "hub-commission"
FEE_METER: Final = "amount_routed"
MILLION: Final = 1_000_000
KINDS: Final = (Kind.CAPTURE, Kind.METER, Kind.REFUND, Kind.REPRICE, Kind.DISPUTE_ANSWER)
_RETURNS: Final = (Cause.REFUND, Cause.DISPUTE, Cause.REPRICE)


@dataclass(frozen=True, slots=True)
class Totals:
    """The running totals of a provider's account, in minor units.

    Attributes:
        routed: What customers paid by captures, less what was refunded of those.
        collected: What the hub has charged under its fee card.
        until_ns: The timestamp of the last record that is included.
    """

    routed: int = 0
    collected: int = 0
    until_ns: int = 0

    def due(self, rate: int) -> int:
        """Returns the uncollected commission at a rate in millionths. Refunds can make it
        negative.
        """
        return (self.routed * rate + MILLION // 2) // MILLION - self.collected

    def after(
        self, entry: HistoryRecord, account: AccountId, fee_card: CardId, *, cites_capture: bool
    ) -> "Totals":
        """Returns the totals with one more record of the account's history.

        `cites_capture` is whether `cited_by(entry)` is a CAPTURE. Refunds of other payments do not
        count, or a provider could lower its commission by refunding a transfer to itself.
        """
        routed, collected = self.routed, self.collected
        for effect in entry.effects:
            if effect.cause is Cause.CAPTURE and effect.credit_account == account:
                routed += effect.amount
            elif effect.cause in _RETURNS and effect.debit_account == account and cites_capture:
                routed -= effect.amount
        if any(each.cause is Cause.METER and each.card == fee_card for each in entry.effects):
            record = entry.record
            if isinstance(record, Meter) and record.payer_account == account:
                collected += record.amount
        return replace(self, routed=routed, collected=collected, until_ns=entry.timestamp_ns)


def cited_by(entry: HistoryRecord) -> int:
    """Returns the sequence number of the payment that a correction refers to, or 0."""
    record = None if entry.kind is Kind.CAPTURE else entry.record
    return record.cited if isinstance(record, Refund | Reprice | DisputeAnswer) else 0


def fee_rate(card: ListedCard) -> int | None:
    """Returns a fee card's rate in millionths, or None if the card is not a fee card."""
    if len(card.lines) != 1:
        return None
    (line,) = card.lines
    is_fee = (card.text(line.model), card.text(line.meter)) == (FEE_MODEL, FEE_METER)
    return line.price if is_fee and line.price < MILLION else None


async def follow(
    client: AsyncClient, account: AccountId, fee_card: CardId, totals: Totals, signer: Signer
) -> Totals:
    """Returns the totals with all records since `totals.until_ns`. `signer` is a key of the
    account's owner.
    """
    wanted = HistoryFilter(KINDS, Outcome.EXECUTED, since_ns=totals.until_ns + 1)
    size = limits.MAX_PAGE_RECORDS
    entries = client.history(
        account, wanted=wanted, oldest_first=True, page_size=size, signer=signer
    )
    async with aclosing(entries):
        async for entry in entries:
            cites_capture = False
            if cited := cited_by(entry):  # the watch cannot block: `entry` follows that record
                watch = client.history.watch(account, from_sequence=cited, signer=signer)
                async with aclosing(watch):
                    cites_capture = (await anext(watch)).kind is Kind.CAPTURE
            totals = totals.after(entry, account, fee_card, cites_capture=cites_capture)
    return totals
