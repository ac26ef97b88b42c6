"""Splits a customer's usage by the price at which it was charged.

The projection has no prices, and reading a call's prices from the ledger takes several requests. So
one call's prices are applied to each day whose total they reproduce. Only a day with several prices
is gone through call by call.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta, tzinfo
from typing import Final, NamedTuple

from tallystick import AccessDenied, ArchiveUnavailable, NameId
from tallystick.statements import reports
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.commission import MILLION
from tallystick.statements.exports.invoice import Sum
from tallystick.statements.internal import ChargeReader, OldChargesUnreadable
from tallystick.statements.reports import Charge, Dimension, EntryKind, Group, Selection
from tallystick.texts.timestamps import start_of
from tallystick_console import limits

Prices = Mapping[NameId, int | None]
_CALLS: Final = (EntryKind.CHARGE, EntryKind.USAGE)  # a free call has only usage


class PricedMeter(NamedTuple):
    provider: bytes
    model: bytes
    meter: bytes
    price: int  # per million


def daily_sums(projection: Projection, selection: Selection, zone: tzinfo) -> dict[Group, Sum]:
    by = Dimension.DAY, Dimension.PROVIDER, Dimension.MODEL
    return reports.sums(projection, replace(selection, kinds=_CALLS), *by, zone=zone)


class UsageByPrice:
    """Serves one statement. `read_prices` looks a call's prices up on the ledger."""

    def __init__(
        self, reader: ChargeReader, read_prices: Callable[[Charge], Prices | None]
    ) -> None:
        self._reader = reader
        self._read_prices = read_prices
        self._known: defaultdict[object, list[Prices]] = defaultdict(list)  # by provider and model
        self._quantities = Counter[PricedMeter]()
        self._lookups_left = limits.MAX_STATEMENT_PRICE_LOOKUPS
        self._calls_left = limits.MAX_STATEMENT_CALLS

    def read(
        self, selection: Selection, zone: tzinfo, sums: Mapping[Group, Sum]
    ) -> Counter[PricedMeter]:
        """Returns the quantities in `daily_sums`, without the calls whose prices it cannot find."""
        charges = replace(selection, kinds=_CALLS)
        with suppress(ArchiveUnavailable):
            for group, total in sorted(sums.items(), reverse=True):
                if group.day and group.model and not self._add(group, total):
                    day = replace(
                        charges,
                        accounts=[each for each in charges.accounts if each == group.provider],
                        models=[group.model],
                        from_ns=start_of(group.day, zone),
                        to_ns=start_of(group.day + timedelta(days=1), zone),
                    )
                    with suppress(AccessDenied, OldChargesUnreadable):  # the provider has left
                        self._add_day(day, group, total)
        return self._quantities

    def _add_day(self, day: Selection, group: Group, total: Sum) -> None:
        if not self._lookups_left:
            return
        for newest in self._reader.charges(day, None, 1):
            self._look_up(group, newest)
        if self._add(group, total) or total.charges > self._calls_left:
            return
        self._calls_left -= total.charges
        calls: list[Charge] = []
        while len(calls) < limits.MAX_STATEMENT_CALLS and (
            page := self._reader.charges(
                day, calls[-1].sequence if calls else None, limits.EXPORT_PAGE_ROWS
            )
        ):
            calls += page
        for call in calls[::-1][: total.charges]:  # without those that are newer than the total
            self._look_up(group, call)
            self._add(group, call.total)

    def _look_up(self, group: Group, call: Charge) -> None:
        if self._lookups_left and self._match(group, call.total) is None:
            self._lookups_left -= 1
            if prices := self._read_prices(call):
                self._known[group.provider, group.model].append(prices)

    def _add(self, group: Group, total: Sum) -> bool:
        """Adds the quantities if known prices reproduce the total. Returns whether they do."""
        if (prices := self._match(group, total)) is None:
            return False
        for meter, count in total.used.items():
            price = prices.get(NameId(meter)) or 0
            line = PricedMeter(group.provider or b"", group.model or b"", meter, price)
            self._quantities[line] += count
        return True

    def _match(self, group: Group, total: Sum) -> Prices | None:
        for prices in self._known[group.provider, group.model]:
            exact = sum(count * (prices.get(NameId(x)) or 0) for x, count in total.used.items())
            if abs(exact - total.charged * MILLION) < total.charges * MILLION:  # each is rounded
                return prices
        return None
