"""`tallystick bill`: a period's charges by customer or by model."""

import atexit
import gc
import time
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache, partial
from operator import itemgetter
from typing import Annotated, Any, Literal

import typer

from tallystick.errors import TallystickError
from tallystick.prices.meters import BY_LABEL
from tallystick.renewals.expiries import zone_ids
from tallystick.statements.bills import Bill
from tallystick.statements.exports.invoice import Sum, by_name
from tallystick.statements.internal import Bills, CachedBills
from tallystick.texts.escaping import for_terminal
from tallystick_cli.commands.bill.cache import current_bills
from tallystick_cli.commands.bill.shop_zone import require_same_period
from tallystick_cli.support import key_report
from tallystick_cli.support.amounts import format_amount
from tallystick_cli.support.bill_totals import Totals, Unit, format_totals, totals_text
from tallystick_cli.support.billing_period import parse_billing_period
from tallystick_cli.support.collector import without_gc
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import Report, Table
from tallystick_cli.support.record_descriptions import Names
from tallystick_cli.support.report_period import (
    FromOption,
    RebuildOption,
    ToOption,
    name_texts,
)
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId
from tallystick_ledger.state_rows import ClaimRow, ZoneRow

app = typer.Typer(help="Show customers' charges for a month or another period.")

_LAST = 1 << 16  # sorts after all numbered meters
_Debts = Mapping[tuple[bytes, Unit], int]  # by debtor


class _View(StrEnum):
    BUYER = "buyer"
    SELLER = "seller"


@dataclass(frozen=True, slots=True)
class _Contents:
    """What a bill shows. Claims are those from the period or earlier that are open today.

    Attributes:
        sponsored: What the principal's grants paid other sellers.
        owed: The claims against the listed customers, by debtor.
        own_debts: The claims against a seller, which a buyer has in `owed`.
        transfers: What a seller received by transfers, as text.
    """

    view: _View
    sold: Bills
    bought: Bills
    sponsored: Totals
    owed: _Debts
    own_debts: _Debts = field(default_factory=dict)
    transfers: str = ""

    @property
    def listed(self) -> Bills:
        return self.bought if self.view is _View.BUYER else self.sold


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
            help="Billing month, such as 2026-12. Default: the current month, unless --from or "
            "--to is given.",
            metavar="MONTH",
        ),
    ] = "",
    start: FromOption = "",
    end: ToOption = "",
    zone: Annotated[
        str,
        typer.Option(
            help="Time zone of the period. Default: UTC. A shop in another zone needs it."
        ),
    ] = "",
    rebuild: RebuildOption = False,
    by_key: Annotated[bool, typer.Option("--by-key", help="List a gateway's API keys.")] = False,
    key_names: key_report.KeyNamesOption = None,
) -> None:
    """Show one customer's bill, or the totals for all customers.

    With a seller's key (-k), shows that seller's charges. With a customer's own name and key, shows
    that customer's charges from all sellers.
    """
    atexit.register(gc.freeze)  # Python would scan all objects once more
    period_in = partial(parse_billing_period, month, start, end, now_ns=time.time_ns())
    billed = period_in(zone)
    period = billed.period
    with options.session() as opened:
        own_name = opened.book.principal_name(opened.client.signer.principal)
        if not zone:
            require_same_period(opened.book.path.parent, period_in)
        if billed.month and not zone and not options.as_json:
            _suggest_zone(opened)
        with current_bills(opened, period, rebuild=rebuild) as (cached, log_time_ns):
            if log_time_ns < period.to_ns <= time.time_ns():
                typer.echo(f"Not final: the ledger has no record after {billed.end} yet.", err=True)
            if by_key or key_names is not None:
                listed = key_report.KeyNames.load(key_names)
                wanted = _customer_accounts(
                    opened, "" if customer == own_name else customer, listed
                )
                lines = key_report.lines_by_key(opened, cached, listed, wanted or None)
                options.print(key_report.report(lines, billed))
                return
            contents = _read(opened, cached, customer, by_model=options.as_json or bool(customer))
        found, names = contents.listed, Names.of(opened)
        texts = _model_and_meter_names(opened, found)
    _merge_namesakes(found, texts)
    if options.as_json:
        options.report(billed.as_json() | _json(contents, names, texts), "")
        return
    summary = _summary(contents, customer, billed.title)
    if contents.view is _View.SELLER and (contents.bought or (customer and not contents.sold)):
        summary += f" For your purchases: tallystick bill {own_name} {billed.options}"
    table = _model_table(found, names, texts) if customer else _customer_table(contents, names)
    options.print(Report({}, summary, table=table))


def _suggest_zone(opened: Session) -> None:
    """Names the ledger's only time zone, for a customer who lacks the shop's settings."""
    with suppress(TallystickError):
        rows = opened.client.rows.get(ZoneRow, zone_ids(opened.client.ledger_id), stale=True)
        names = [each.name for each in rows if each and each.name != "UTC"]
        if len(names) == 1:
            note = f"This bill's month is in UTC. For the ledger's time zone, add --zone {names[0]}"
            typer.echo(for_terminal(note), err=True)


def _summary(contents: _Contents, customer: str, period: str) -> str:
    """Returns the bill's totals as sentences. An empty `customer` stands for all customers."""
    totals = totals_text(_totals(contents.sold), _totals(contents.bought), contents.sponsored)
    if not totals and contents.view is _View.BUYER:
        totals = "sold and bought nothing"
    elif not totals and customer:
        totals = (
            f"sold nothing. This key cannot see what {customer} paid other sellers, such as a "
            "hub's providers: use the console's invoice, or the customer's key"
        )
    summary = f"{customer or 'all customers'}, {period}: you {totals or 'sold nothing'}."
    if any(each.paid_by_sponsors for each in contents.sold.values()):
        payers = "the customer" if len(contents.sold) == 1 else "the customers"
        by_sponsors = format_totals(_totals(contents.sold, "paid_by_sponsors"))
        by_customers = format_totals(_totals(contents.sold, "paid_by_customer"))
        summary += f" Sponsors paid {by_sponsors} of the sales, and {payers} {by_customers}."
    if estimates := sum(each.estimates for each in contents.listed.values()):
        amount = format_totals(_totals(contents.listed, "estimated"))
        summary += f" Includes {counted(estimates, 'estimated charge')} ({amount})."
    if contents.owed:
        amount = format_totals(_by_unit(contents.owed))
        summary += f" Still owed in open claims, and not included: {amount}."
    if contents.own_debts:
        summary += f" You owe {format_totals(_by_unit(contents.own_debts))} in open claims."
    if contents.transfers:
        summary += f" Not included: {contents.transfers} that you received by transfers."
    return summary


def _model_and_meter_names(opened: Session, bills: Bills) -> dict[bytes, str]:
    models = {model for each in bills.values() for model in each.models}
    meters = {meter for each in bills.values() for x in each.models.values() for meter in x.used}
    return name_texts(opened, models | meters)


def _merge_namesakes(bills: Bills, texts: Mapping[bytes, str]) -> None:
    """Adds up, in place, the lines of models that have the same name but different IDs.

    Each provider registers its own ID for a model's name. `texts` maps the IDs to the names.
    """
    ids = {text: name_id for name_id, text in texts.items()}  # one of the IDs of each name
    merged = {name_id: ids[text] for name_id, text in texts.items()}
    if len(ids) == len(texts):  # no two IDs share a name
        return
    for each in bills.values():
        models, purchases = each.models, each.purchases
        each.models, each.purchases = {}, {}
        for model, sums in models.items():
            each.models.setdefault(merged.get(model, model), Sum()).add(sums)
        for (provider, model), sums in purchases.items():
            each.purchases.setdefault((provider, merged.get(model, model)), Sum()).add(sums)


def _read(opened: Session, cached: CachedBills, customer: str, *, by_model: bool) -> _Contents:
    """Returns the contents of the signer's bill for `customer`, or for all if that is empty.

    `customer` may also name the signer or its own accounts. The bill then has the buyer's view,
    unless those accounts have sales and no purchases.
    """
    signer, accounts = opened.client.signer, [*cached.accounts]
    own_names = opened.book.principal_name(signer.principal), signer.principal.hex(), signer.name
    # The accounts of the one customer to bill, or None if the bill is not limited to a customer.
    customers = None if customer in ("", *own_names) else _customer_accounts(opened, customer)
    sold = cached.sales(accounts, customers, by_model=by_model)
    # `customer` names accounts of the signer, so the bill covers only those, with all their
    # customers.
    if (
        customers
        and not sold
        and any(x in cached.accounts or x in cached.unread for x in customers)
    ):
        accounts, customers = [each for each in accounts if each in customers], None
        sold = cached.sales(accounts, None, by_model=by_model)
    # The signer's own purchases, grants and debts do not belong on one customer's bill.
    bought = {} if customers else cached.purchases(accounts, by_model=by_model)
    sponsored = {} if customers else cached.sponsored(accounts)
    claims = [x for x in opened.client.claims() if x.is_open and x.opened_at_ns < cached.to_ns]
    debts = {} if customers else _owed(cached, claims, accounts, None)
    # A `customer` without `customers` has named the signer or its accounts.
    if customer and not customers and (bought or not sold):
        return _Contents(_View.BUYER, sold, bought, sponsored, debts)
    received = cached.transfers(customers).items()
    transfers = ", ".join(opened.format_amount(amount, unit) for unit, amount in received)
    owed = _owed(cached, claims, customers, accounts)
    return _Contents(_View.SELLER, sold, bought, sponsored, owed, debts, transfers)


def _owed(
    cached: CachedBills,
    claims: Iterable[ClaimRow],
    payers: Collection[bytes] | None,
    payees: Collection[bytes] | None,
) -> _Debts:
    """Sums what is left of the claims from `payers` to `payees`, by payer and unit.

    None stands for any account. `payees`, or `payers` if that is None, must be the signer's
    accounts. A claim's unit is taken from `cached.accounts`, which has only those.
    """
    found = Counter[tuple[bytes, Unit]]()
    for claim in claims:
        payer, payee = claim.payer_account, claim.payee_account
        if (payers is None or payer in payers) and (payees is None or payee in payees):
            of = cached.accounts[payer if payees is None else payee]
            found[payer, (of.unit, of.exponent)] += claim.rest
    return found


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


def _customer_table(contents: _Contents, names: Names) -> Table:
    """Returns a row for each customer and unit, also for debtors without charges in the period.

    The last three columns appear only on a terminal, and only if somebody has a sponsor or a debt.
    """
    columns = ["customer", "charges>", "charged>", "discount>", "given back>", "total>"]
    piped_count = len(columns)
    if contents.owed or any(each.paid_by_sponsors for each in contents.sold.values()):
        columns += ["by sponsors>", "by customer>", "still owed>"]
    format_cached, rows = cache(format_amount), []  # most discounts and refunds are 0
    # A debtor without charges in the period gets an empty bill.
    for (customer, unit), each in (dict.fromkeys(contents.owed, Bill()) | contents.sold).items():
        amounts = [
            *_bill_amounts(each).values(),
            contents.owed.get((customer, unit), 0),
        ]
        cells = [format_cached(minor_units, *unit) for minor_units in amounts]
        rows.append(
            (names.account(AccountId(customer)), f"{each.charges:,}", *cells)[: len(columns)]
        )
    rows.sort(key=itemgetter(0))
    return Table(columns, rows, piped=[row[:piped_count] for row in rows])


def _model_table(bills: Bills, names: Names, texts: Mapping[bytes, str]) -> Table:
    """Returns a row for each model, followed by rows for any discount and refunds.

    On a terminal, each meter has a column. Piped rows have no headings, so they name the meters in
    one field. `texts` maps the IDs of models and meters to their names.
    """
    models = [sums for each in bills.values() for sums in each.models.values()]
    meters = _in_meter_order({texts[meter] for sums in models for meter in sums.used})
    # Only a buyer's bill has purchases, and with them a column for the provider.
    sellers = ["provider"] if any(each.purchases for each in bills.values()) else []
    rows, piped = [], []
    for (_, unit), each in bills.items():
        # Skip a model without charges in the period. Its refunds are in the row "given back".
        lines = [x for x in _lines(each, names) if x[2].charged or x[2].charges]
        for provider, model, sums in lines:
            used, seller = _used(sums, texts), [provider] * len(sellers)
            name, amount = texts.get(model, "other charges"), format_amount(sums.charged, *unit)
            note = f" ({counted(sums.estimates, 'estimated charge')})" if sums.estimates else ""
            counts = [f"{used[meter]:,}" if meter in used else "" for meter in meters]
            rows.append((name + note, *seller, f"{sums.charges:,}", *counts, amount))
            words = ", ".join(f"{count:,} {meter}" for meter, count in used.items())
            piped.append((name, f"{sums.charges:,}", (words + note).lstrip(), amount, *seller))
        for what, deduction in (("discount", each.discount), ("given back", each.given_back)):
            if deduction:
                amount = format_amount(-deduction, *unit)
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


def _bill_amounts(bill: Bill) -> dict[str, int]:
    """Returns a bill's amounts in minor units, by JSON key and in the customer table's order."""
    total = bill.total
    return {
        "charged": bill.charged,
        "discount": bill.discount,
        "given_back": bill.given_back,
        "total": total,
        "paid_by_sponsors": bill.paid_by_sponsors,
        "paid_by_customer": total - bill.paid_by_sponsors,
    }


def _by_unit(amounts: Mapping[tuple[bytes, Unit], int]) -> Totals:
    sums = Counter[Unit]()
    for (_, unit), amount in amounts.items():
        sums[unit] += amount
    return sums


def _totals(
    bills: Bills,
    amount: Literal["total", "estimated", "paid_by_sponsors", "paid_by_customer"] = "total",
) -> Totals:
    return _by_unit({key: getattr(each, amount) for key, each in bills.items()})


def _json(contents: _Contents, names: Names, texts: Mapping[bytes, str]) -> dict[str, Any]:
    """Returns the bill for `--json`, with amounts as strings of minor units.

    `texts` maps the IDs of models and meters to their names.
    """

    def exact(totals: Totals) -> dict[str, str]:
        return {symbol: str(amount) for (symbol, _), amount in sorted(totals.items())}

    return {
        "view": contents.view.value,
        "bills": _bills_json(contents.listed, names, texts),
        "providers": _providers_json(contents.listed, names, texts),
        "sold": exact(_totals(contents.sold)),
        "bought": exact(_totals(contents.bought)),
        **({"sponsored": exact(contents.sponsored)} if contents.sponsored else {}),
        "owed": [
            _customer_json(*key, names) | {"amount": str(amount)}
            for key, amount in contents.owed.items()
        ],
    }


def _customer_json(account: bytes, unit: Unit, names: Names) -> dict[str, str]:
    return {
        "customer": names.account(AccountId(account)),
        "account": account.hex(),
        "unit": unit[0],  # its symbol
    }


def _providers_json(bills: Bills, names: Names, texts: Mapping[bytes, str]) -> list[dict[str, Any]]:
    """Returns a buyer's purchases by provider and model. A seller's bill has none."""
    return [
        {"provider": names.account(AccountId(provider)), "model": texts.get(model)}
        | {"unit": unit[0], "charges": sums.charges, "charged": str(sums.charged)}
        for (_, unit), each in bills.items()
        for (provider, model), sums in each.purchases.items()
    ]


def _bills_json(bills: Bills, names: Names, texts: Mapping[bytes, str]) -> list[dict[str, Any]]:
    return [
        {
            **_customer_json(customer, unit, names),
            "charges": each.charges,
            "estimated_charges": each.estimates,
            "estimated_amount": str(each.estimated),
            **{name: str(amount) for name, amount in _bill_amounts(each).items()},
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
