"""Reads from the ledger what the projection does not keep about one call: its hold, its prices,
who counted its tokens, and its dispute.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from typing import Final

from tallystick import (
    AccountId,
    Capture,
    CaptureSource,
    CardId,
    Client,
    CorrectionReason,
    DisputeRow,
    HistoryFilter,
    HistoryRecord,
    Kind,
    NameId,
    Outcome,
    Reserve,
    ServedUsage,
    Signer,
)
from tallystick.statements.internal import moved_amounts
from tallystick.statements.reports import Charge
from tallystick_console import limits
from tallystick_gateway.billing.pricing import QUOTE_PERIOD_NS
from tallystick_ledger.ids import Amount, SequenceNumber, TimestampNs
from tallystick_ledger.limits import CORRECTION_WINDOW_NS
from tallystick_ledger.records import Dispute, DisputeAnswer, Meter, Refund
from tallystick_ledger.state_rows import DisputeStatus, QuoteRow

_PAGE_RECORDS: Final = 100
_DISPUTES: Final = (Kind.DISPUTE, Kind.DISPUTE_ANSWER)


@dataclass(frozen=True, slots=True)
class CallDetails:
    """`prices` are per million, by meter; empty if they can no longer be found. `from_grants` is
    the part of the charge that the customer did not pay.
    """

    source: CaptureSource | None = None
    hold: Reserve | None = None
    hold_id: bytes = b""
    prices: Mapping[NameId, int | None] | None = None
    from_grants: int = 0
    dispute: DisputeRow | None = None


@dataclass(frozen=True)
class CallReader:
    """Reads a charge in the history of `account`, which is its customer's or its provider's."""

    client: Client
    charge: Charge
    account: AccountId
    signer: Signer

    @cached_property
    def entry(self) -> HistoryRecord | None:
        at_ns = self.charge.timestamp_ns
        found = next(self._history(HistoryFilter(since_ns=at_ns, until_ns=at_ns + 1)), None)
        return found if found and found.sequence == self.charge.sequence else None

    def details(self) -> CallDetails:
        charge, entry, dispute = self.charge, self.entry, self.dispute() or self._pruned_dispute()
        record = entry and entry.record
        if entry is None or not isinstance(record, Capture | Meter):
            return CallDetails(dispute=dispute)
        from_grants = charge.total.charged - moved_amounts(entry, self.account).payer_share
        if isinstance(record, Meter):
            prices = self._card_prices(record.card, record.usage, charge.timestamp_ns)
            return CallDetails(None, None, b"", prices, from_grants, dispute)
        found = next(((x, hold) for x, hold in self._holds(0) if x.made == record.hold), None)
        hold, prices = found and found[1], None
        if found and hold and hold.terms and record.usage:
            held_at_ns = found[0].timestamp_ns
            if any(hold.terms.card):
                prices = self._card_prices(hold.terms.card, record.usage, held_at_ns)
            else:
                prices = self._quoted_prices(hold.terms.quote, held_at_ns)
        return CallDetails(record.source, hold, record.hold, prices, from_grants, dispute)

    def dispute(self) -> DisputeRow | None:
        return self.client.rows.get(DisputeRow, [self.charge.sequence], signer=self.signer)[0]

    def refund_reasons(self) -> dict[int, CorrectionReason]:
        """Returns the reasons of the latest refunds, by sequence number."""
        found: dict[int, CorrectionReason] = {}
        for each in self.charge.corrections[-limits.TOP_ROWS :]:
            wanted = HistoryFilter(since_ns=each.timestamp_ns, until_ns=each.timestamp_ns + 1)
            entry = next(self._history(wanted), None)
            if entry and isinstance(record := entry.record, Refund):
                found[entry.sequence] = record.reason
        return found

    def _pruned_dispute(self) -> DisputeRow | None:
        """Reads an old charge's last dispute from the history, after the ledger pruned its row."""
        charge, answer = self.charge, None
        span_ns = charge.timestamp_ns, charge.timestamp_ns + CORRECTION_WINDOW_NS + 1
        if self.client.now_ns() < span_ns[1]:
            return None
        # No counterparty: an answer that refunds only a grant is not in the customer's history.
        wanted = HistoryFilter(_DISPUTES, Outcome.EXECUTED, None, None, *span_ns)
        for entry in self._history(wanted):
            record = entry.record
            if isinstance(record, DisputeAnswer) and record.cited == charge.sequence:
                answer = Amount(record.amount), entry.timestamp_ns
            elif isinstance(record, Dispute) and record.cited == charge.sequence:
                accepted, answered_ns = answer or (Amount(0), TimestampNs(0))
                outcome = DisputeStatus.ACCEPTED if accepted else DisputeStatus.REJECTED
                return DisputeRow(
                    SequenceNumber(charge.sequence),
                    TimestampNs(charge.timestamp_ns),
                    AccountId(charge.customer),
                    AccountId(charge.provider),
                    Amount(charge.total.charged),
                    Amount(record.amount),
                    accepted,
                    record.deadline_ns,
                    entry.timestamp_ns,
                    answered_ns,
                    record.reason,
                    outcome if answer else DisputeStatus.OPEN,
                    rolled=False,
                    repeated=False,
                )
        return None

    def _card_prices(
        self, card: CardId, usage: ServedUsage, at_ns: int
    ) -> Mapping[NameId, int | None] | None:
        model = NameId(self.charge.model)
        listed = self.client.cards.read(card, model=model)
        return listed.prices(model, usage, at_ns) if listed else None

    def _quoted_prices(self, quote: bytes, held_at_ns: int) -> Mapping[NameId, int | None] | None:
        """The ledger prunes expired quotes, but the first hold that used one contains it. A gateway
        signs a new quote each week, so that hold is usually the week's first.
        """
        (row,) = self.client.rows.get(QuoteRow, [quote], signer=self.signer)
        holds = (hold for _, hold in self._holds(held_at_ns - held_at_ns % QUOTE_PERIOD_NS))
        found = row or next(
            (x.quote for x in holds if x.quote and x.terms and x.terms.quote == quote), None
        )
        lines = found.lines if found else ()
        return {each.meter: each.price for each in lines if each.model == self.charge.model}

    def _holds(self, since_ns: int) -> Iterator[tuple[HistoryRecord, Reserve]]:
        """Yields the customer's holds at this provider before the charge: from `since_ns` on, or
        without it, newest first.
        """
        charge = self.charge
        other = charge.provider if self.account == charge.customer else charge.customer
        wanted = HistoryFilter(
            (Kind.RESERVE,), Outcome.EXECUTED, None, AccountId(other), since_ns, charge.timestamp_ns
        )
        entries = self._history(wanted, oldest_first=bool(since_ns))
        for entry in islice(entries, limits.MAX_SEARCHED_RECORDS):
            if isinstance(record := entry.record, Reserve):
                yield entry, record

    def _history(
        self, wanted: HistoryFilter, *, oldest_first: bool = False
    ) -> Iterator[HistoryRecord]:
        yield from self.client.history(
            self.account,
            wanted=wanted,
            oldest_first=oldest_first,
            page_size=_PAGE_RECORDS,
            with_conts=True,
            signer=self.signer,
        )
