"""Describes the usage and prices behind a charge.

A CAPTURE or METER record holds only quantities and name IDs. The prices are in the rate card or
quote that the record or its hold refers to. The terms of a pruned hold come from the RESERVE record
in the account's history, and a pruned quote from the first record that used it.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

from tallystick.limits import MAX_PAGE_RECORDS
from tallystick.prices import STANDARD
from tallystick.prices.meters import BY_LABEL
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick.reading.price_comparison import ListedCard
from tallystick_cli.support.posted_records import readable_record, try_read
from tallystick_cli.support.price_tables import format_rate
from tallystick_cli.support.report_period import resolve_name_ids
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import NO_ID, AccountId, CardId, HoldId, NameId, TimestampNs
from tallystick_ledger.limits import PRICE_UNITS, RECORD_BYTES
from tallystick_ledger.records import Capture, Kind, Meter, Raw, Record, Reserve, ServedUsage
from tallystick_ledger.records.pricing_terms import TERMS_CONTS
from tallystick_ledger.records.quote import SignedQuote
from tallystick_ledger.state_rows import QuoteRow

_LAST = 1 << 16  # sorts after all numbered meters
_MAX_SEARCHED_RECORDS = 20_000  # keeps commands fast on a busy account
_TERMS_BYTES = TERMS_CONTS * RECORD_BYTES
_Charge = Capture | Meter


@dataclass(frozen=True, slots=True)
class Priced:
    """The rate card, model and time that determined a charge's price.

    `at_ns` is when the hold was created, which selects time-dependent price lines.
    """

    card: ListedCard
    model: NameId
    at_ns: TimestampNs


@dataclass(frozen=True, slots=True)
class Bills:
    opened: Session
    _holds: dict[HoldId, tuple[CardId, NameId, TimestampNs]] = field(default_factory=dict)
    _cards: dict[tuple[CardId, NameId], ListedCard | None] = field(default_factory=dict)
    _quotes: dict[CardId, QuoteRow | SignedQuote | None] = field(default_factory=dict)

    def load_terms(self, records: Iterable[Record | Raw | None]) -> None:
        """Fetches and caches the pricing terms of the holds that `records` capture."""
        captures = (each for each in records if isinstance(each, Capture) and each.usage)
        wanted = list(dict.fromkeys(each.hold for each in captures))
        client = self.opened.client
        if not wanted:
            return
        terms = try_read(lambda: client.holds.get_terms(wanted), [])
        rows = try_read(lambda: client.holds.get(wanted), [])
        for each, row in zip(terms, rows, strict=False):
            if each is not None and row is not None:
                self._holds[each.hold] = each.card, each.model, row.created_at_ns

    def load_terms_from_history(self, account: AccountId, entries: Sequence[HistoryRecord]) -> None:
        """Caches the pricing terms of captured holds, searching the account's history for
        holds no longer in the ledger's state.
        """
        records = [(entry, readable_record(entry)) for entry in entries if entry.ok]
        missing = {
            record.hold: entry.timestamp_ns
            for entry, record in records
            if isinstance(record, Capture) and record.usage and record.hold not in self._holds
        }
        if not missing:
            return
        unknown = set[bytes](missing)
        self._search(sorted(entries, key=lambda each: -each.sequence), unknown)
        self.load_terms(x for _, x in records if isinstance(x, Capture) and x.hold in unknown)
        unknown.difference_update(each for each in missing if each in self._holds)
        until_ns = max(missing[each] for each in missing.keys() & unknown or missing) + 1
        for kind in (Kind.RESERVE, Kind.METER):  # a METER may have been a quote's first use
            if unknown:
                wanted = HistoryFilter((kind,), Outcome.EXECUTED, until_ns=until_ns)
                found = self.opened.client.history(
                    account, wanted=wanted, page_size=MAX_PAGE_RECORDS, with_conts=True
                )
                searched = islice(found, _MAX_SEARCHED_RECORDS)
                try_read(partial(self._search, searched, unknown), None)
            unknown.difference_update(missing)

    def _search(self, entries: Iterable[HistoryRecord], missing: set[bytes]) -> None:
        """Reads back in time until it has the `missing` holds' terms, and their pruned quotes."""
        for entry in entries:
            has_only_terms = entry.kind is Kind.RESERVE and len(entry.conts) <= _TERMS_BYTES
            if has_only_terms and entry.made not in missing:
                continue  # decoding is slow
            record = readable_record(entry) if entry.ok else None
            if isinstance(record, Reserve) and record.terms and entry.made in missing:
                terms = record.terms
                self._holds[HoldId(entry.made)] = terms.priced_by, terms.model, entry.timestamp_ns
                missing.remove(entry.made)
                if any(terms.quote) and self._quote(terms.priced_by) is None:
                    missing.add(terms.quote)
            if isinstance(record, Reserve | Meter) and record.quote:
                self._quotes[CardId(record.quote.quote_id)] = record.quote
                missing.discard(record.quote.quote_id)
            if not missing:
                return

    def model(self, record: Record | Raw | None) -> NameId | None:
        if isinstance(record, Meter):
            return record.model
        terms = self._holds.get(record.hold) if isinstance(record, Capture) else None
        return None if terms is None else terms[1]

    def pricing_basis(self, record: Record | Raw | None, at_ns: TimestampNs) -> Priced | None:
        """Returns a charge's rate card, model and pricing time, or None if unavailable."""
        if isinstance(record, Meter):
            card, model, at_ns = record.card, record.model, TimestampNs(record.priced_at_ns(at_ns))
        elif isinstance(record, Capture) and record.hold in self._holds:
            card, model, at_ns = self._holds[record.hold]
        else:
            return None
        if (card, model) not in self._cards:
            read = self.opened.client.cards.read
            self._cards[card, model] = try_read(lambda: read(card, model=model), None)
        listed = self._cards[card, model]
        return None if listed is None else Priced(listed, model, at_ns)

    def describe(self, record: Record | Raw | None, at_ns: TimestampNs) -> str:
        """Describes a charge's model, usage and prices. Returns "" if it has no usage.

        Example: `m: 2 input at 1.50 USD, 40 output at 6.00 USD a million`, or
        `h100: 7,200 gpu_second at 3.17 USD for 3,600`.
        """
        usage = record.usage if isinstance(record, _Charge) else None
        if usage is None:
            return ""
        found = self.pricing_basis(record, at_ns)
        if found is None:
            return self._describe_quoted(record, usage)
        card = found.card
        prices = card.prices(found.model, usage, found.at_ns)
        per_million = all(card.quantity(found.model, meter) == PRICE_UNITS for meter in prices)
        texts: dict[bytes, str] = {meter: card.text(meter) for meter in prices}
        parts = [
            f"{count:,} {texts[meter]} at "
            f"{self._format_price(found, meter, prices[meter], per_million=per_million)}"
            for meter, count in _in_meter_order(usage, texts)
        ]
        tier, region = tier_and_region(found, usage)
        names = found.card.text(found.model), "" if tier == STANDARD else tier, region
        suffix = " a million" if per_million else ""
        return f"{' '.join(filter(None, names))}: {', '.join(parts)}{suffix}"

    def _describe_quoted(self, record: Record | Raw | None, usage: ServedUsage) -> str:
        """Describes a charge that has no rate card, using its quote if available."""
        of = self._holds.get(record.hold) if isinstance(record, Capture) else None
        quote = None if of is None else self._quote(of[0])
        model = self.model(record) or b""
        texts = resolve_name_ids(self.opened, [model, *(meter for meter, _ in usage.lines)])
        if quote is None:
            return describe_usage(usage, model, texts)
        prices = {line.meter: line.price for line in quote.lines if line.model == model}
        parts = [
            f"{count:,} {texts[meter]} at "
            f"{self.opened.format_amount(prices.get(meter, 0), quote.unit)}"
            for meter, count in _in_meter_order(usage, texts)
        ]
        return f"{texts[model]}: {', '.join(parts)} a million"

    def _quote(self, quote: CardId) -> QuoteRow | SignedQuote | None:
        if quote not in self._quotes:
            read = self.opened.client.rows.get
            (self._quotes[quote],) = try_read(lambda: read(QuoteRow, [quote]), [None])
        return self._quotes[quote]

    def _format_price(
        self, priced: Priced, meter: NameId, price: int | None, *, per_million: bool
    ) -> str:
        card = priced.card
        if price is None:
            return "no price"
        if per_million:
            return self.opened.format_amount(price, card.row.unit)
        return format_rate(self.opened, card, price, card.quantity(priced.model, meter))


def describe_usage(usage: ServedUsage, model: bytes, texts: Mapping[bytes, str]) -> str:
    """Formats usage as `m: 2 input, 40 output`. An empty `model` is omitted."""
    lines = _in_meter_order(usage, texts)
    counts = ", ".join(f"{count:,} {texts[meter]}" for meter, count in lines)
    return f"{texts[model]}: {counts}" if model else counts


def _in_meter_order(usage: ServedUsage, texts: Mapping[bytes, str]) -> list[tuple[NameId, int]]:
    return sorted(usage.lines, key=lambda x: (BY_LABEL.get(texts[x[0]], _LAST), texts[x[0]]))


def tier_and_region(priced: Priced, usage: ServedUsage) -> tuple[str, str]:
    """Returns a charge's tier and region names, which default to `standard` and ""."""
    tier = STANDARD if usage.tier == NO_ID else priced.card.text(usage.tier)
    return tier, "" if usage.region == NO_ID else priced.card.text(usage.region)
