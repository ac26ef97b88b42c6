"""Computes a hub's commission from the history of a provider's account.

The hub publishes a fee card with one model and one meter: the amount routed, in minor units. Its
price per million is the rate, so 20,000 is 2 %. The commission is that price for the running total
of the account's captures and paid claims, less refunds of them, and so is rounded once. The hub
that collects it and the provider that checks it both use this module.
"""

from dataclasses import dataclass
from typing import Final

from tallystick.async_client import AsyncClient
from tallystick.errors import ConnectionFailed
from tallystick.keys.keyfile import Signer
from tallystick.reading.cursors import Cursor
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick.reading.price_comparison import ListedCard
from tallystick.reading.whole_calls import CORRECTIONS, HOLD_PAYMENTS
from tallystick_ledger.ids import AccountId, CardId
from tallystick_ledger.records import DisputeAnswer, Kind, Meter, Refund, Reprice
from tallystick_ledger.results import Cause

FEE_MODEL: Final = "hub-commission"
FEE_METER: Final = "amount_routed"
MILLION: Final = 1_000_000
KINDS: Final = (Kind.CAPTURE, Kind.METER, *CORRECTIONS, Kind.PAY_CLAIM)
_ROUTED: Final = (Cause.CAPTURE, Cause.PAY_CLAIM)
_RETURNS: Final = (Cause.REFUND, Cause.DISPUTE, Cause.REPRICE)
# Each correction costs a read of the record that it cites, so each step limits their number.
_MAX_LOOKUPS: Final = 20


def rounded(millionths: int) -> int:
    """Returns the commission in minor units, given a provider's routed total times its rate."""
    return (millionths + MILLION // 2) // MILLION


@dataclass(frozen=True, slots=True)
class Totals:
    """The running totals of a provider's account, in minor units.

    Attributes:
        routed: What customers paid by captures and for claims, less what was refunded of those.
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
        return rounded(self.routed * rate) - self.collected

    def after(
        self, entry: HistoryRecord, account: AccountId, fee_card: CardId, *, cites_capture: bool
    ) -> "Totals":
        """Returns the totals with one more record of the account's history.

        `cites_capture` is whether `cited_by(entry)` is a CAPTURE or PAY_CLAIM. Refunds of other
        payments do not count, or a provider could lower its commission by refunding a transfer to
        itself.
        """
        routed, collected = self.routed, self.collected
        for effect in entry.effects:
            if effect.cause in _ROUTED and effect.credit_account == account:
                routed += effect.amount
            elif effect.cause in _RETURNS and effect.debit_account == account and cites_capture:
                routed -= effect.amount
        if any(each.cause is Cause.METER and each.card == fee_card for each in entry.effects):
            record = entry.record
            if isinstance(record, Meter) and record.payer_account == account:
                collected += record.amount
        return Totals(routed, collected, entry.timestamp_ns)


@dataclass(frozen=True, slots=True)
class Position:
    """How far an account's history has been added up.

    Attributes:
        totals: The totals so far.
        sequence: The last record in the totals; 0 if unknown.
        since_ns: Without a cursor, no record before this time is missing from the totals.
        page_token: Ignored. Earlier releases stored it.
        cursor: Where the history continues, or empty to start after the totals.
    """

    totals: Totals = Totals()
    sequence: int = 0
    since_ns: int = 0
    page_token: str = ""
    cursor: str = ""


def cited_by(entry: HistoryRecord) -> int:
    """Returns the sequence number of the payment that a correction refers to, or 0."""
    record = entry.record if entry.kind in CORRECTIONS else None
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
    position, is_current = Position(totals), False
    while not is_current:
        position, is_current = await advance(client, account, fee_card, position, signer)
    return position.totals


async def advance(
    client: AsyncClient, account: AccountId, fee_card: CardId, start: Position, signer: Signer
) -> tuple[Position, bool]:
    """Adds at most one page of history. Returns the new position, and whether it is the end.

    Raises:
        LedgerRestored: A restore has discarded log before `start`.
    """
    totals, sequence, lookups = start.totals, start.sequence, 0
    since_ns = 0 if start.cursor else max(start.since_ns, totals.until_ns and totals.until_ns + 1)
    wanted = HistoryFilter(KINDS, Outcome.EXECUTED, since_ns=since_ns)
    page = await client.history.since(account, start.cursor or None, wanted=wanted, signer=signer)
    captures = {0: False} | {each.sequence: each.kind in HOLD_PAYMENTS for each in page.records}
    for entry in (x for x in page.records if x.timestamp_ns > start.totals.until_ns):
        if (cited := cited_by(entry)) not in captures:
            if (lookups := lookups + 1) > _MAX_LOOKUPS:
                return Position(
                    totals, sequence, cursor=page.cursor.moved_to(entry.sequence)
                ), False
            captures[cited] = await _pays_hold(client, account, page.cursor.moved_to(cited), signer)
        totals = totals.after(entry, account, fee_card, cites_capture=captures[cited])
        sequence = entry.sequence
    return Position(totals, sequence, cursor=page.cursor), not page.has_more


async def _pays_hold(client: AsyncClient, account: AccountId, at: Cursor, signer: Signer) -> bool:
    """Whether the account's record at a cursor is a CAPTURE or a PAY_CLAIM."""
    page = await client.history.since(account, at, page_size=1, signer=signer)
    if not page.records:
        raise ConnectionFailed(f"No node returned record {at.next_sequence}.")
    return any(x.sequence == at.next_sequence and x.kind in HOLD_PAYMENTS for x in page.records)
