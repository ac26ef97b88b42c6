"""Turns the projection's sums into the rows and the chart of a page."""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Hashable, Mapping
from dataclasses import dataclass, field, replace
from datetime import date
from typing import Final, TypeVar

from tallystick.prices.meters import BY_LABEL
from tallystick.prices.meters import Group as MeterGroup
from tallystick.statements.commission import FEE_MODEL, rounded
from tallystick.statements.exports.invoice import Sum
from tallystick.statements.internal import (
    Figures,
    Payer,
    Payers,
    classify_payer,
    compute_figures,
    largest_customers,
    read_payers,
    sums_by_payer,
)
from tallystick.statements.reports import Dimension, Group, Selection
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.web.site import PageRequest, Period, Viewer

# Sums need these dimensions to tell what grants have paid.
BY_PAYER: Final = (Dimension.CUSTOMER, Dimension.COUNTERPARTY)
_GROUPS: Final = {label: meter.group for label, meter in BY_LABEL.items()}
_K = TypeVar("_K", bound=Hashable)
_CHART_TOP, _CHART_HEIGHT = 4, 86  # in percent; the labels of the days are below
_MONTH_DAYS_PER_LABEL: Final = 5
_MAX_CHART_STEPS: Final = 6


@dataclass(slots=True)
class SummaryRow(Figures):
    """The figures of some sales, with their counts and the hub's commission.

    The gateway charges each call once, but a long call through the SDK has several `charges`.
    """

    charges: int = 0
    input: int = 0
    output: int = 0
    commission: int = 0


@dataclass(frozen=True, slots=True)
class ChargeSummary:
    """Sums, with the names of their models and meters, and each provider's commission rate."""

    sums: Mapping[Group, Sum]
    name: Callable[[bytes | None], str]
    rates: Mapping[bytes | None, int] = field(default_factory=dict)
    payers: Payers = field(default_factory=Payers)

    def by(self, key: Callable[[Group], _K]) -> dict[_K, SummaryRow]:
        """Returns a row for each value of `key`, the largest first."""
        parts = defaultdict[_K, list[tuple[Group, Sum]]](list)
        for group, total in self.sums.items():
            parts[key(group)].append((group, total))
        rows = {each: self.row(sums) for each, sums in parts.items()}
        return dict(sorted(rows.items(), key=lambda each: -each[1].revenue))

    def row(self, sums: Collection[tuple[Group, Sum]]) -> SummaryRow:
        """Adds up sums into one row, with its charges, token counts and the hub's commission."""
        figures = compute_figures(sums, self.payers)
        row = SummaryRow(
            figures.charged, figures.refunds, figures.discounts, figures.paid_by_sponsors
        )
        # Each provider's sales less its refunds, to which its commission rate applies.
        routed = Counter[bytes | None]()
        for group, total in sums:
            row.charges += total.charges
            routed[group.provider] += total.charged - total.given_back
            input_count, output_count = count_tokens(total, self.name)
            row.input += input_count
            row.output += output_count
        # The hub rounds each provider's total once.
        row.commission = sum(
            rounded(amount * self.rates.get(provider, 0)) for provider, amount in routed.items()
        )
        return row

    def by_model(self) -> dict[str, SummaryRow]:
        """Each provider registers its own id for a model, so they are joined by name."""
        return self.by(lambda group: self.name(group.model))

    def by_day(self) -> dict[date, SummaryRow]:
        return dict(sorted(self.by(lambda group: group.day or date.min).items(), reverse=True))

    def total(self) -> SummaryRow:
        return self.row(self.sums.items())

    def where(self, wanted: Callable[[Group], bool]) -> "ChargeSummary":
        return replace(self, sums={x: y for x, y in self.sums.items() if wanted(x)})

    def without_commission(self, hub: bytes) -> "ChargeSummary":
        """The commission that a hub collects is part of its providers' sales, and not a call."""
        return self.where(lambda x: x.provider != hub or self.name(x.model) != FEE_MODEL)


def count_tokens(total: Sum, name: Callable[[bytes | None], str]) -> tuple[int, int]:
    """Returns the input and the output tokens. A meter that is not a standard one is neither."""
    input_count = output_count = 0
    for meter, count in total.used.items():
        group = _GROUPS.get(name(meter))
        if group is MeterGroup.INPUT_TOKENS:
            input_count += count
        elif group is MeterGroup.OUTPUT_TOKENS:
            output_count += count
    return input_count, output_count


def summarize(console: ConsoleContext, sums: Mapping[Group, Sum]) -> ChargeSummary:
    """Like `summarize_amounts`, but also with models and tokens, which can need the ledger."""
    return replace(summarize_amounts(console, sums), name=_names(console, sums))


def summarize_amounts(console: ConsoleContext, sums: Mapping[Group, Sum]) -> ChargeSummary:
    """Summarizes customers' spending. Sums grouped `BY_PAYER` also show what grants have paid.

    To a customer, the seller's grants are like any sponsor's. So the rows have no `discounts`, and
    their `revenue` is the spending before grants. Pages about revenue use `Sales` instead.
    """
    # Without any knowledge of payers, only a customer's own account is classified as the customer.
    payers = Payers()
    # Only customers for whom another account has paid need their payers looked up.
    customers = {
        group.customer or b""
        for group in sums
        if classify_payer(group, payers) is not Payer.CUSTOMER
    }
    if customers:
        # All time is searched, because `sums` does not say which period it covers.
        ever = Selection([*console.providers()], customers=customers)
        payers = console.follower.read(lambda projection: read_payers(projection, ever))
    return ChargeSummary(sums, lambda _: "", payers=payers)


def _names(console: ConsoleContext, sums: Mapping[Group, Sum]) -> Callable[[bytes | None], str]:
    return console.names(
        {each for group, total in sums.items() for each in (group.model, *total.used)}
    )


def visible_charges(
    console: ConsoleContext, viewer: Viewer, period: Period | None = None
) -> Selection:
    """Returns all the charges that a viewer may see. Every query for charges starts from this."""
    selection = Selection([*console.visible_providers(viewer)])
    if period is not None:
        selection = Selection(selection.accounts, *period.span_ns)
    if viewer.payer is None:
        return selection
    tags = None if viewer.is_lead else [*console.own_keys(viewer)]
    return replace(selection, customers=[viewer.payer.account], end_users=tags)


class Sales:
    """Reads a period's sales for the seller or a provider, with each provider's own discounts."""

    def __init__(
        self,
        console: ConsoleContext,
        visit: PageRequest,
        period: Period,
        rates: Mapping[bytes | None, int] | None = None,
    ) -> None:
        """`rates` has each provider's commission in millionths. Without it, none is calculated."""
        self._console, self._zone, self._rates = console, period.zone, rates or {}
        self.selection = visible_charges(console, visit.who, period)
        self.agreement = console.follower.agreement(self.selection.accounts)
        payers = console.follower.read(lambda projection: read_payers(projection, self.selection))
        own = console.own_accounts.find(payers.third_parties)  # their grants are discounts
        self._payers = replace(payers, own_accounts=own)

    def by_day_and_model(self) -> ChargeSummary:
        """Returns the sales by day and model, including the commission that a hub has collected."""
        by = Dimension.DAY, Dimension.MODEL
        sums = self._console.follower.read(
            lambda projection: sums_by_payer(
                projection, self.selection, self._payers, *by, zone=self._zone
            )
        )
        return self._summarize(sums)

    def top_customers(self, count: int) -> Callable[[], dict[bytes, SummaryRow]]:
        """Starts to rank the customers by revenue, so that the caller can read more meanwhile.

        Returns a function that waits, and then returns the `count` top customers' rows.
        """
        hub, providers = self._console.account, self._console.providers()
        # Providers rank as customers because they pay the hub's commission. `result` drops those
        # payments, so the query asks for one more row for each provider.
        limit = count + len(providers)
        ranked = self._console.follower.submit(
            lambda projection: largest_customers(projection, self.selection, self._payers, limit)
        )

        def result() -> dict[bytes, SummaryRow]:
            customers = self._summarize(ranked.result()).where(
                lambda group: not (group.customer in providers and group.provider == hub)
            )
            return dict([*customers.by(lambda group: group.customer or b"").items()][:count])

        return result

    def _summarize(self, sums: Mapping[Group, Sum]) -> ChargeSummary:
        return ChargeSummary(sums, _names(self._console, sums), self._rates, self._payers)


def chart_period(visit: PageRequest) -> Period:
    """Returns the month in the query, or else the last 30 days."""
    return visit.month() if visit.query("month") else visit.last_30_days()


@dataclass(frozen=True, slots=True)
class ChartBar:
    """A part of a day's column. Positions are in percent, so that the chart has any width."""

    day: date
    series: int
    amount: int
    x: float
    y: float
    height: float


@dataclass(frozen=True, slots=True)
class Chart:
    """Stacked columns by day. `series` has the models' names; None stands for all others."""

    series: list[str | None]
    bars: list[ChartBar]
    width: float
    levels: list[tuple[float, int]]
    labels: list[tuple[float, date]]


def build_chart(summary: ChargeSummary, period: Period) -> Chart | None:
    """Returns the revenue or the spending by day and model. A model's day with more refunds than
    charges is left out.
    """
    models, days = [*summary.by_model()], period.days
    series: list[str | None] = [*models[: limits.CHART_SERIES]]
    if len(models) > len(series):
        series.append(None)  # all other models
    index = {name: at for at, name in enumerate(series)}
    parts = summary.by(lambda x: (x.day, index.get(summary.name(x.model), limits.CHART_SERIES)))
    amounts = {key: row.revenue for key, row in parts.items() if row.revenue > 0}
    if not amounts:
        return None
    heights: Counter[date | None] = Counter()
    for (day, _), amount in amounts.items():
        heights[day] += amount
    peak = max(heights.values())
    step = _round_up(-(-peak // _MAX_CHART_STEPS))
    top = -(-peak // step) * step
    scale, slot, bottom = _CHART_HEIGHT / top, 100 / len(days), _CHART_TOP + _CHART_HEIGHT
    bars = []
    for column, each in enumerate(days):
        y = float(bottom)
        for at in (x for x in range(len(series)) if (each, x) in amounts):
            height = amounts[each, at] * scale
            y -= height
            bars.append(ChartBar(each, at, amounts[each, at], (column + 0.15) * slot, y, height))
    levels = [(bottom - level * scale, level) for level in range(0, top + 1, step)]
    labels = [
        ((at + 0.5) * slot, x) for at, x in enumerate(days) if at % _MONTH_DAYS_PER_LABEL == 0
    ]
    return Chart(series, bars, 0.7 * slot, levels, labels)


def _round_up(number: int) -> int:
    """Rounds up to 1, 2 or 5 times a power of ten."""
    power: int = 10 ** (len(str(number)) - 1)
    return next(each * power for each in (1, 2, 5, 10) if each * power >= number)
