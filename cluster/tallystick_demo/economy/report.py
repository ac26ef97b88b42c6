"""Prints the economy demo's introduction, price table and final report."""

from typing import Final

from tallystick.prices import ALWAYS
from tallystick_demo.console import Screen, plain_table
from tallystick_demo.data.request_traces import Trace
from tallystick_demo.economy.model_prices import PRICE_LISTS, Catalogs, provider_models
from tallystick_demo.economy.report_statistics import EconomyStatistics
from tallystick_demo.economy.request_plan import PaymentMethod, Plan, Role
from tallystick_demo.log_checks import usd

_PER_MILLION: Final = 1_000_000_000  # nano-USD per USD
_TITLE: Final = "Tallystick: a day of a token economy on three nodes"


def print_intro(screen: Screen, plan: Plan, seconds: int) -> None:
    """Prints the demo's title and describes its data and participants."""
    screen.title(_TITLE)
    of = {trace: [job for job in plan.jobs if job.arrival.trace is trace] for trace in Trace}
    azure, mooncake = of[Trace.AZURE], of[Trace.MOONCAKE]
    cached = sum(job.arrival.cached_tokens for job in mooncake)
    share = 100 * cached // (cached + sum(job.arrival.input_tokens for job in mooncake))
    vouchers, metered = (
        len(plan.paid_by(way)) for way in (PaymentMethod.CHANNEL, PaymentMethod.METER)
    )
    solos = sum(each.role is Role.SOLO for each in plan.consumers)
    companies = sum(each.role is Role.COMPANY for each in plan.consumers)
    for line in (
        f"real     sizes and times of {len(azure):,} requests from Azure's 2023 trace;",
        f"         {len(mooncake):,} from Mooncake's, with {share} % of prompt tokens cached;",
        "         prices, price changes and off-peak hours (genai-prices and LiteLLM);",
        f"         the skew between {len(plan.consumers)} consumers (measured clients, ServeGen)",
        (
            f"made up  a gateway, {companies} companies with three agents each, {solos} one-person "
            "companies;"
        ),
        (
            "         request routing; each one-hour trace is stretched to a day that runs in "
            f"{seconds} s"
        ),
        f"         {vouchers:,} requests use vouchers, {metered:,} are metered, the rest use holds",
    ):
        screen.line(line)


def show_prices(screen: Screen, books: Catalogs) -> None:
    """Prints each model's prices in USD per million tokens."""
    table = plain_table("USD per million", "in", "cached", "out", "book", "when")
    for of in PRICE_LISTS:
        for place, date_ns in enumerate(of.dates_ns):
            card = books.card(of, date_ns)
            for model in provider_models(of.provider):
                lines = [
                    each
                    for each in card.lines_of(model)
                    if not each.above and each.tier == "standard"
                ]
                windows = sorted({line.window for line in lines}, reverse=True)
                for window in windows:
                    price = {
                        line.meter.label: f"{line.price / _PER_MILLION:g}"
                        for line in lines
                        if line.window == window
                    }
                    if len(of.dates_ns) > 1:
                        when = "until noon" if place == 0 else ("from noon")
                    else:
                        when = "" if window == ALWAYS else str(window)
                    table.add_row(
                        model,
                        price.get("input", ""),
                        price.get("cache_read", ""),
                        price.get("output", ""),
                        of.bundled.name.lower(),
                        when,
                    )
    screen.table(table)
    screen.line()


def show_figures(screen: Screen, figures: EconomyStatistics) -> None:
    _show_models(screen, figures)
    _show_parties(screen, figures)
    _show_income(screen, figures)
    for shown in figures.tables:
        table = plain_table(*shown.columns)
        for row in shown.rows:
            table.add_row(*row)
        screen.table(table)
        if shown.note:
            screen.line(shown.note)
    screen.line()
    for label, value in figures.told.items():
        screen.line(f"{label:<18} {value}")
    screen.line()
    for each in figures.checks:
        screen.verdict(f"{'ok  ' if each.ok else 'FAIL'} {each.text}", ok=each.ok)
    failed = sum(not each.ok for each in figures.checks)
    verdict = f"{failed} OF {len(figures.checks)} CHECKS FAIL" if failed else "all checks ok"
    screen.summary(
        f"{figures.settled:,} of {figures.requests:,} requests, {figures.tokens:,} tokens for "
        f"{usd(figures.money_nano)} USD; {figures.settled / max(figures.day_s, 1):,.0f} "
        f"requests/s over {figures.day_s:.0f} s, {figures.wall_s:.0f} s in total; "
        f"{len(figures.checks) - failed} checks; {verdict}"
    )


def _show_models(screen: Screen, figures: EconomyStatistics) -> None:
    table = plain_table("provider, model", "requests", "tokens in", "cached", "out", "USD")
    for each in figures.models:
        table.add_row(
            f"{each.provider}, {each.model.rpartition('/')[2]}",
            f"{each.requests:,}",
            f"{each.input_tokens:,}",
            f"{each.cached_tokens:,}",
            f"{each.output_tokens:,}",
            usd(each.money_nano_usd),
        )
    table.add_row(
        "all",
        f"{figures.settled:,}",
        f"{sum(each.input_tokens for each in figures.models):,}",
        f"{sum(each.cached_tokens for each in figures.models):,}",
        f"{sum(each.output_tokens for each in figures.models):,}",
        usd(figures.money_nano),
    )
    screen.table(table)


def _show_parties(screen: Screen, figures: EconomyStatistics) -> None:
    table = plain_table("the day's statements, USD", "opening", "in", "out", "closing")
    for each in (*figures.providers, *figures.consumers):
        table.add_row(
            each.name,
            usd(each.opening_nano_usd),
            usd(each.in_nano_usd),
            usd(each.out_nano_usd),
            usd(each.closing_nano_usd),
        )
    screen.table(table)


def _show_income(screen: Screen, figures: EconomyStatistics) -> None:
    table = plain_table("income by authorization, USD", "payee-claimed", "payer-signed", "refunded")
    for each in figures.providers:
        table.add_row(
            each.name,
            usd(each.payee_claimed_nano_usd),
            usd(each.payer_signed_nano_usd),
            usd(each.back_nano_usd),
        )
    screen.table(table)
