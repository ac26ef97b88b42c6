"""`tallystick bill`: monthly charges by customer or by model."""

import atexit
import gc
import time
from collections.abc import Iterable, Iterator, Mapping
from datetime import date
from functools import cache
from operator import itemgetter
from typing import Annotated, Any, Literal

import typer

from tallystick.cli.support.amounts import format_amount
from tallystick.cli.support.collector import without_gc
from tallystick.cli.support.formatting import counted
from tallystick.cli.support.options import Options
from tallystick.cli.support.output import CommandFailed, Report, Table
from tallystick.cli.support.record_descriptions import Names
from tallystick.cli.support.report_period import (
    Period,
    RebuildOption,
    ZoneOption,
    iter_exports,
    open_projection,
    parse_period,
    resolve_accounts,
    resolve_name_ids,
)
from tallystick.cli.support.session import Session
from tallystick.errors import InvalidArgument
from tallystick.prices.meters import BY_LABEL
from tallystick.statements.bills import Bill, bills_from, purchases_from
from tallystick.statements.export_rows import Exported
from tallystick.statements.posting import Side
from tallystick.statements.projection_sync import compare
from tallystick.statements.reports import Selection, invoice_sums
from tallystick.statements.sqlite_projection import Projection
from tallystick.texts.timestamps import in_zone, parse_zone
from tallystick_ledger.ids import AccountId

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
) -> None:
    """Show one customer's monthly bill, or the totals for all customers.

    With a seller's key (-k), shows that seller's charges. With a customer's own name and key, shows
    that customer's charges from all sellers. Only the key's accounts in the address book are
    included.
    """
    atexit.register(gc.freeze)  # Python would scan all objects once more
    month = month or in_zone(time.time_ns(), parse_zone(zone)).strftime("%Y-%m")
    period = parse_period(*_month_range(month), zone)
    with options.session() as opened:
        principal = opened.client.signer.principal
        own_name = opened.book.principal_name(principal)
        accounts = resolve_accounts(opened, None, principal.hex())
        with open_projection(opened, accounts, rebuild=rebuild) as kept:
            if compare(opened.client, kept, accounts).differing:
                raise CommandFailed(
                    "The local history cache does not match the ledger.",
                    advice="Rebuild it with --rebuild.",
                )
            with kept.snapshot():
                found, purchases, is_buyer = _read(
                    opened, kept, accounts, period, customer, by_model=options.as_json
                )
        found = purchases if is_buyer else found
        names = Names.of(opened)
        models = {model for each in found.values() for model in each.models}
        meters = {
            meter for bill in found.values() for m in bill.models.values() for meter in m.used
        }
        texts = resolve_name_ids(opened, models | meters)
    if options.as_json:
        view, bills = "buyer" if is_buyer else "seller", _bills_json(found, names, texts)
        options.report({"month": month, "time_zone": zone, "view": view, "bills": bills}, "")
        return
    title = f"{customer or 'all customers'}, {month}, {zone}"
    summary = f"{title}: {_format_total(found, 'total') or 'nothing'}."
    if estimates := sum(each.estimates for each in found.values()):
        amount = _format_total(found, "estimated")
        summary += f" Includes {counted(estimates, 'estimated charge')} ({amount})."
    if purchases and not is_buyer:
        summary += (
            f" As a customer, you were charged {_format_total(purchases, 'total')}: "
            f"tallystick bill {own_name} --month {month}"
        )
    table = _model_table(found, texts) if customer else _customer_table(found, names)
    options.print(Report({}, summary, table=table))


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

    def sums(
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
    is_self = customer == opened.book.principal_name(opened.client.signer.principal)
    wanted = set(paying) if is_self else _customer_accounts(opened, customer)
    sources = {each for each in (*wanted, *payers) if payers.get(each, each) in wanted}
    found = bills_from(sums(accounts, Side.CREDIT, sources if customer else None), payers, own)
    named = [each for each in paying if each in wanted]
    is_buyer = bool(named) and (is_self or not found)
    purchases = purchases_from(sums(named or paying, Side.DEBIT)) if is_buyer or not found else {}
    return found, purchases, is_buyer


def _month_range(month: str) -> tuple[str, str]:
    try:
        first = date.fromisoformat(f"{month}-01")
    except ValueError as error:
        raise InvalidArgument(
            f"Invalid month: {month!r}.", advice="Expected YYYY-MM, such as 2026-12."
        ) from error
    after = date(first.year + first.month // 12, first.month % 12 + 1, 1)
    return first.isoformat(), after.isoformat()


def _customer_accounts(opened: Session, customer: str) -> set[AccountId]:
    """Returns a customer's accounts, such as `acme.USD` for the name `acme`."""
    if not customer:
        return set()
    known = opened.book.accounts.items()
    found = {entry.id for name, entry in known if name.rpartition(".")[0] == customer}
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


def _model_table(bills: _Bills, texts: Mapping[bytes, str]) -> Table:
    rows = []
    for (_, unit), each in bills.items():
        for model, made in each.models.items():
            used = ", ".join(
                f"{made.used[meter]:,} {text}" for meter, text in _used_meters(made.used, texts)
            )
            if made.estimates:
                used = f"{used} ({counted(made.estimates, 'estimated charge')})".lstrip()
            if made.charged or made.charges:
                name = texts[model] if model else "other charges"
                rows.append((name, f"{made.charges:,}", used, format_amount(made.charged, *unit)))
        for what, steps in (("discount", each.discount), ("given back", each.given_back)):
            if steps:
                rows.append((what, "", "", format_amount(-steps, *unit)))
    return Table(("for", "charges>", "used", "amount>"), rows)


def _used_meters(used: Iterable[bytes], texts: Mapping[bytes, str]) -> list[tuple[bytes, str]]:
    named = [(meter, texts[meter]) for meter in used]
    return sorted(named, key=lambda each: (BY_LABEL.get(each[1], _LAST), each[1]))


def _bill_amounts(bill: Bill) -> tuple[int, int, int, int]:
    return bill.charged, bill.discount, bill.given_back, bill.total


def _format_total(bills: _Bills, amount: Literal["total", "estimated"]) -> str:
    sums: dict[tuple[str, int], int] = {}
    for (_, unit), each in bills.items():
        sums[unit] = sums.get(unit, 0) + getattr(each, amount)
    return ", ".join(format_amount(steps, *unit) for unit, steps in sorted(sums.items()))


def _bills_json(bills: _Bills, names: Names, texts: Mapping[bytes, str]) -> list[dict[str, Any]]:
    ordered = cache(lambda used: _used_meters(used, texts))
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
            "models": [
                {
                    "model": texts[model] if model else None,
                    "charges": made.charges,
                    "charged": str(made.charged),
                    "estimated_charges": made.estimates,
                    "estimated_amount": str(made.estimated),
                    "used": {text: str(made.used[meter]) for meter, text in ordered((*made.used,))},
                }
                for model, made in each.models.items()
            ],
        }
        for (customer, unit), each in bills.items()
    ]
