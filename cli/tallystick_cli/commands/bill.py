"""`tallystick bill`: monthly charges by customer or by model."""

import atexit
import gc
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import date
from functools import cache
from operator import itemgetter
from typing import Annotated, Any, Literal

import typer

from tallystick.errors import InvalidArgument, TallystickError
from tallystick.prices.meters import BY_LABEL
from tallystick.reading.posting import Side
from tallystick.statements._expiries import zone_ids
from tallystick.statements.bills import Bill, bills_from, purchases_from
from tallystick.statements.export_rows import Exported
from tallystick.statements.invoice import Sum, by_name
from tallystick.statements.reports import Dimension, EntryKind, Selection, invoice_sums, sums
from tallystick.statements.sqlite_projection import Projection
from tallystick.texts.escaping import for_terminal
from tallystick.texts.timestamps import in_zone, parse_zone
from tallystick_cli.support import key_report
from tallystick_cli.support.amounts import format_amount
from tallystick_cli.support.collector import without_gc
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.history_cache import (
    caches_for_bills,
    current_projection,
)
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import CommandFailed, Report, Table
from tallystick_cli.support.record_descriptions import Names
from tallystick_cli.support.report_period import (
    Period,
    RebuildOption,
    ZoneOption,
    iter_exports,
    name_texts,
    parse_period,
    resolve_accounts,
)
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId, UnitId, issuance_account
from tallystick_ledger.state_rows import ZoneRow

app = typer.Typer(help="Show customers' charges for a month.")

_LAST = 1 << 16  # sorts after all numbered meters
_Bills = dict[tuple[bytes, tuple[str, int]], Bill]


@app.command()
@without_gc()
def bill(
    options: Options,
    customer: Annotated[
        str, typer.Argument(help="Customer name or account. Default: totals for all customers.")
    ] = "",
    month: Annotated[
        str,
        typer.Option(
            help="Billing month, such as 2026-12. Default: the current month.", metavar="MONTH"
        ),
    ] = "",
    zone: ZoneOption = "UTC",
    rebuild: RebuildOption = False,
    by_key: Annotated[bool, typer.Option("--by-key", help="List a gateway's API keys.")] = False,
    key_names: key_report.KeyNamesOption = None,
) -> None:
    """Show one customer's monthly bill, or the totals for all customers.

    With a seller's key (-k), shows that seller's charges. With a customer's own name and key, shows
    that customer's charges from all sellers.
    """
    atexit.register(gc.freeze)  # Python would scan all objects once more
    month = month or in_zone(time.time_ns(), parse_zone(zone)).strftime("%Y-%m")
    period = parse_period(*_month_range(month), zone)
    with options.session() as opened:
        principal = opened.client.signer.principal
        own_name = opened.book.principal_name(principal)
        if zone == "UTC" and not options.as_json:
            _suggest_zone(opened)
        accounts = resolve_accounts(opened, None, principal.hex())
        caches = caches_for_bills(opened, accounts)
        current = current_projection(opened, accounts, period.from_ns, caches, rebuild=rebuild)
        with current as (kept, compared):
            if compared.differing:
                raise CommandFailed(
                    "The local history cache does not match the ledger.",
                    advice="Rebuild it with --rebuild.",
                )
            if compared.log_time_ns < period.to_ns <= time.time_ns():
                typer.echo(f"Not final: the ledger has no record after {month} yet.", err=True)
            with kept.snapshot():
                if by_key or key_names:
                    other = "" if customer == own_name else customer
                    listed = key_report.KeyNames.load(key_names)
                    wanted = _customer_accounts(opened, other, listed)
                    rows = key_report.rows_by_key(
                        opened, kept, accounts, period, listed, wanted or None
                    )
                    options.print(key_report.report(rows, month, zone))
                    return
                found, purchases, is_buyer = _read(
                    opened, kept, accounts, period, customer, by_model=options.as_json
                )
                transfers = "" if is_buyer else _transfers(opened, kept, accounts, period, customer)
        found = purchases if is_buyer else found
        names = Names.of(opened)
        texts = _model_and_meter_names(opened, found)
    _merge_namesakes(found, texts)
    if options.as_json:
        view, bills = "buyer" if is_buyer else "seller", _bills_json(found, names, texts)
        data = {"month": month, "time_zone": zone, "view": view, "bills": bills}
        options.report(data | {"providers": _providers_json(found, names, texts)}, "")
        return
    summary = _summary(found, customer, f"{month}, {zone}", is_buyer=is_buyer)
    if purchases and not is_buyer:
        summary += (
            f" As a customer, you were charged {_format_total(purchases, 'total')}: "
            f"tallystick bill {own_name} --month {month}"
        )
    if transfers:
        summary += f" Not included: {transfers} that you received by transfers."
    table = _model_table(found, names, texts) if customer else _customer_table(found, names)
    options.print(Report({}, summary, table=table))


def _suggest_zone(opened: Session) -> None:
    """Names the ledger's only time zone, in which a shop's console counts its months."""
    with suppress(TallystickError):
        rows = opened.client.rows.get(ZoneRow, zone_ids(opened.client.ledger_id), stale=True)
        names = [each.name for each in rows if each and each.name != "UTC"]
        if len(names) == 1:
            note = f"This bill's month is in UTC. For the ledger's time zone, add --zone {names[0]}"
            typer.echo(for_terminal(note), err=True)


def _summary(found: _Bills, customer: str, period: str, *, is_buyer: bool) -> str:
    title = f"{customer or 'all customers'}, {period}"
    summary = f"{title}: {_format_total(found, 'total') or 'nothing'}."
    if customer and not (found or is_buyer):
        summary = (
            f"{title}: no charges by your accounts. This key cannot see what {customer} paid other "
            "sellers, such as a hub's providers: use the console's invoice, or the customer's key."
        )
    if estimates := sum(each.estimates for each in found.values()):
        amount = _format_total(found, "estimated")
        summary += f" Includes {counted(estimates, 'estimated charge')} ({amount})."
    return summary


def _model_and_meter_names(opened: Session, bills: _Bills) -> dict[bytes, str]:
    models = {model for each in bills.values() for model in each.models}
    meters = {meter for each in bills.values() for x in each.models.values() for meter in x.used}
    return name_texts(opened, models | meters)


def _merge_namesakes(bills: _Bills, texts: Mapping[bytes, str]) -> None:
    """Adds up the lines of models with the same name, because each provider registers its own."""
    ids = {text: name for name, text in texts.items()}
    merged = {name: ids[text] for name, text in texts.items()}
    if len(ids) == len(texts):
        return
    for each in bills.values():
        models, purchases = each.models, each.purchases
        each.models, each.purchases = {}, {}
        for model, made in models.items():
            each.models.setdefault(merged.get(model, model), Sum()).add(made)
        for (provider, model), made in purchases.items():
            each.purchases.setdefault((provider, merged.get(model, model)), Sum()).add(made)


def _read(
    opened: Session,
    kept: Projection,
    accounts: list[AccountId],
    period: Period,
    customer: str,
    *,
    by_model: bool,
) -> tuple[_Bills, _Bills, bool]:
    """Returns the sales, the purchases, and whether `customer` asks as a buyer."""

    def sums_of(
        of: list[AccountId], side: Side, sources: set[bytes] | None = None
    ) -> Iterator[tuple[Exported, Any]]:
        for each in iter_exports(opened, kept, of, period):
            bounds = period.from_ns, period.to_ns
            selection = Selection([each.account], *bounds, side, counterparties=sources)
            yield each, invoice_sums(kept, selection, None, by_model=by_model or bool(customer))

    payers: dict[bytes, bytes] = {}
    for account in accounts:
        payers.update(kept.sponsored(account).items())
    own = set().union(*(kept.given(each) for each in accounts))
    paying = [each for each in accounts if each not in own]
    signer = opened.client.signer
    own_names = opened.book.principal_name(signer.principal), signer.principal.hex(), signer.name
    is_self = bool(customer) and customer in own_names
    wanted = set(paying) if is_self else _customer_accounts(opened, customer)
    sources = {each for each in (*wanted, *payers) if payers.get(each, each) in wanted}
    found = bills_from(sums_of(accounts, Side.CREDIT, sources if customer else None), payers, own)
    named = [each for each in paying if each in wanted]
    is_buyer = bool(named) and (is_self or not found)
    purchases = (
        purchases_from(sums_of(named or paying, Side.DEBIT)) if is_buyer or not found else {}
    )
    if (
        is_buyer
        and not purchases
        and (sold := bills_from(sums_of(named, Side.CREDIT), payers, own))
    ):
        return sold, {}, False  # a seller named itself or its account
    return found, purchases, is_buyer


def _transfers(
    opened: Session, kept: Projection, accounts: list[AccountId], period: Period, customer: str
) -> str:
    """Returns the total that a customer, or all others, paid without a charge, or else ""."""
    own_names = (opened.book.principal_name(opened.client.principal), opened.client.principal.hex())
    is_named = customer not in {"", opened.client.signer.name, *own_names}
    payers = _customer_accounts(opened, customer) if is_named else None
    kinds, bounds = [EntryKind.TRANSFER], (period.from_ns, period.to_ns)
    selection = Selection(accounts, *bounds, counterparties=payers, kinds=kinds)
    totals, own = Counter[UnitId](), set[bytes | None](accounts)
    for group, total in sums(kept, selection, Dimension.COUNTERPARTY).items():
        if group.counterparty not in own and group.counterparty != issuance_account(group.unit):
            totals[group.unit] += total.charged
    return ", ".join(opened.format_amount(total, unit) for unit, total in totals.items())


def _month_range(month: str) -> tuple[str, str]:
    try:
        first = date.fromisoformat(f"{month}-01")
    except ValueError as error:
        raise InvalidArgument(
            f"Invalid month: {month!r}.", advice="Expected YYYY-MM, such as 2026-12."
        ) from error
    after = date(first.year + first.month // 12, first.month % 12 + 1, 1)
    return first.isoformat(), after.isoformat()


def _customer_accounts(
    opened: Session, customer: str, key_names: key_report.KeyNames | None = None
) -> set[AccountId]:
    """Returns a customer's accounts, such as `acme.USD` for the name `acme`."""
    if not customer:
        return set()
    known = opened.book.accounts.items()
    found = {entry.id for name, entry in known if name.rpartition(".")[0] == customer}
    listed = key_names.customers.items() if key_names else ()
    found = found or {account for account, (name, _) in listed if name == customer}
    shown = {account for account, (_, display_name) in listed if display_name == customer}
    if not found and len(shown) == 1:
        return shown
    return found or {opened.book.account(customer)}


def _customer_table(bills: _Bills, names: Names) -> Table:
    written = cache(format_amount)  # most discounts and refunds are 0
    rows = [
        (
            names.account(AccountId(customer)),
            f"{each.charges:,}",
            *[written(steps, *unit) for steps in _bill_amounts(each)],
        )
        for (customer, unit), each in bills.items()
    ]
    rows.sort(key=itemgetter(0))
    return Table(("customer", "charges>", "charged>", "discount>", "given back>", "total>"), rows)


def _model_table(bills: _Bills, names: Names, texts: Mapping[bytes, str]) -> Table:
    """Has a column for each meter name. Piped rows have no headings, so they name the meters."""
    models = [made for each in bills.values() for made in each.models.values()]
    meters = _in_meter_order({texts[meter] for made in models for meter in made.used})
    sellers = ["provider"] if any(each.purchases for each in bills.values()) else []
    rows, piped = [], []
    for (_, unit), each in bills.items():
        lines = [x for x in _lines(each, names) if x[2].charged or x[2].charges]
        for provider, model, made in lines:
            used, seller = _used(made, texts), [provider] * len(sellers)
            name, amount = texts.get(model, "other charges"), format_amount(made.charged, *unit)
            note = f" ({counted(made.estimates, 'estimated charge')})" if made.estimates else ""
            counts = [f"{used[meter]:,}" if meter in used else "" for meter in meters]
            rows.append((name + note, *seller, f"{made.charges:,}", *counts, amount))
            words = ", ".join(f"{count:,} {meter}" for meter, count in used.items())
            piped.append((name, f"{made.charges:,}", (words + note).lstrip(), amount, *seller))
        for what, steps in (("discount", each.discount), ("given back", each.given_back)):
            if steps:
                amount = format_amount(-steps, *unit)
                rows.append((what, *[""] * (len(sellers) + 1 + len(meters)), amount))
                piped.append((what, "", "", amount, *[""] * len(sellers)))
    columns = "for", *sellers, "charges>", *(f"{meter}>" for meter in meters), "amount>"
    return Table([for_terminal(column) for column in columns], rows, piped=piped)


def _lines(bill: Bill, names: Names) -> list[tuple[str, bytes, Sum]]:
    """Returns each line's provider, which is "" on a seller's bill, its model and its sums."""
    if not bill.purchases:
        return [("", model, made) for model, made in bill.models.items()]
    return [
        (names.account(AccountId(x)), model, made) for (x, model), made in bill.purchases.items()
    ]


def _used(made: Sum, texts: Mapping[bytes, str]) -> dict[str, int]:
    counts = by_name(made.used, texts)
    return {meter: counts[meter] for meter in _in_meter_order(counts)}


def _in_meter_order(meters: Iterable[str]) -> list[str]:
    return sorted(meters, key=lambda each: (BY_LABEL.get(each, _LAST), each))


def _bill_amounts(bill: Bill) -> tuple[int, int, int, int]:
    return bill.charged, bill.discount, bill.given_back, bill.total


def _format_total(bills: _Bills, amount: Literal["total", "estimated"]) -> str:
    sums: dict[tuple[str, int], int] = {}
    for (_, unit), each in bills.items():
        sums[unit] = sums.get(unit, 0) + getattr(each, amount)
    return ", ".join(format_amount(steps, *unit) for unit, steps in sorted(sums.items()))


def _providers_json(
    bills: _Bills, names: Names, texts: Mapping[bytes, str]
) -> list[dict[str, Any]]:
    return [
        {"provider": names.account(AccountId(provider)), "model": texts.get(model)}
        | {"unit": unit[0], "charges": made.charges, "charged": str(made.charged)}
        for (_, unit), each in bills.items()
        for (provider, model), made in each.purchases.items()
    ]


def _bills_json(bills: _Bills, names: Names, texts: Mapping[bytes, str]) -> list[dict[str, Any]]:
    return [
        {
            "customer": names.account(AccountId(customer)),
            "account": customer.hex(),
            "unit": unit[0],
            "charges": each.charges,
            "estimated_charges": each.estimates,
            "estimated_amount": str(each.estimated),
            **dict(
                zip(
                    ("charged", "discount", "given_back", "total"),
                    map(str, _bill_amounts(each)),
                    strict=True,
                )
            ),
            "models": [_model_json(each, model, names, texts) for model in each.models],
        }
        for (customer, unit), each in bills.items()
    ]


def _model_json(
    bill: Bill, model: bytes, names: Names, texts: Mapping[bytes, str]
) -> dict[str, Any]:
    """Returns a model's line. On a buyer's bill, the line has each provider's share."""
    line = {"model": texts.get(model), **_sum_json(bill.models[model], texts)}
    shares = [
        {"provider": names.account(AccountId(provider)), **_sum_json(made, texts)}
        for (provider, bought), made in bill.purchases.items()
        if bought == model
    ]
    return line | {"providers": shares} if shares else line


def _sum_json(made: Sum, texts: Mapping[bytes, str]) -> dict[str, Any]:
    return {
        "charges": made.charges,
        "charged": str(made.charged),
        "estimated_charges": made.estimates,
        "estimated_amount": str(made.estimated),
        "used": {meter: str(count) for meter, count in _used(made, texts).items()},
    }
