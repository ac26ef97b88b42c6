"""`tallystick statement`: account statements for a period.

`--details` adds usage quantities by meter. They appear in the amount columns, with usage that the
account paid for under `out`. The ledger does not record the cost of individual meters.
"""

import threading
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Final

import typer

from tallystick.reading.posting import Side
from tallystick.statements.cache.projection_sync import Compared, follow
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.reports import Dimension, Selection, sums
from tallystick.statements.statement import BREAKDOWNS, Flow, Statement
from tallystick_cli.commands.statement.layout import StatementFormatter
from tallystick_cli.support.history_cache import (
    Cache,
    current_projection,
    explaining_errors,
)
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import CommandFailed, Report, Table
from tallystick_cli.support.record_descriptions import Names
from tallystick_cli.support.report_period import (
    AccountsOption,
    FromOption,
    Period,
    PrincipalOption,
    RebuildOption,
    ToOption,
    ZoneOption,
    names_of_grants,
    owner_selector,
    parse_period,
    resolve_accounts,
    resolve_name_ids,
)
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId

app = typer.Typer(help="Show what accounts received and paid in a period.")
follow_app = typer.Typer(help="Keep the local history cache current.")

# Breakdowns that are omitted if no posting has a value for them.
_OPTIONAL_BREAKDOWNS: Final = frozenset({"source", "end_state", "card", "grant", "model"})


@app.command()
def statement(
    options: Options,
    account: AccountsOption = None,
    principal: PrincipalOption = "",
    start: FromOption = "",
    end: ToOption = "",
    zone: ZoneOption = "UTC",
    rebuild: RebuildOption = False,
    details: Annotated[
        bool,
        typer.Option(
            "--details",
            help="Add breakdowns by usage source, hold outcome, rate card, grant, model and meter.",
        ),
    ] = False,
) -> None:
    """Show each account's opening balance, movements and closing balance for a period.

    The balances are checked against the ledger on every run. Exits with code 1 if they do not
    reconcile.
    """
    period = parse_period(start, end, zone)
    with options.session(owner=owner_selector(account, principal)) as opened:
        accounts = resolve_accounts(opened, account, principal, period)
        current = current_projection(opened, accounts, period.from_ns, rebuild=rebuild)
        with current as (kept, compared):
            made = [
                kept.statement(each, period.from_ns, period.to_ns, log_time_ns=compared.log_time_ns)
                for each in accounts
            ]
            names = Names.of(opened)
            names.more = names_of_grants(opened, kept, accounts, period)
            report = _build_report(opened, kept, made, compared, period, names, details=details)
        options.print(report)
        if not _is_right(made, compared):
            raise CommandFailed(
                "The statement does not reconcile with the ledger.",
                advice="Rebuild the local history cache with --rebuild.",
            )


@follow_app.command("follow")
def follow_accounts(
    options: Options,
    account: AccountsOption = None,
    principal: PrincipalOption = "",
    slim: Annotated[
        bool,
        typer.Option(
            "--slim", help="Keep only what bills and invoices need, in a much smaller file."
        ),
    ] = False,
) -> None:
    """Keep the local history cache current until interrupted, so that bills start from it."""
    with options.session(owner=owner_selector(account, principal)) as opened:
        accounts = resolve_accounts(opened, account, principal)
        cache = Cache.SLIM if slim else Cache.FULL
        path = cache.path(opened)
        if not cache.is_writable(opened):
            raise CommandFailed(
                f"Cannot write {path}.", advice="Copy the profile to a folder that you can write."
            )
        with explaining_errors(path), cache.open(opened) as kept:
            options.report(
                {"accounts": [each.hex() for each in accounts], "cache": str(path)},
                f"Keeping {path} current. Press Ctrl-C to stop.",
            )
            follow(opened.client, kept, accounts, threading.Event())


def _is_right(made: list[Statement], compared: Compared) -> bool:
    return all(each.adds_up for each in made) and not compared.differing


def _build_report(
    opened: Session,
    kept: Projection,
    made: list[Statement],
    compared: Compared,
    period: Period,
    names: Names,
    *,
    details: bool,
) -> Report:
    data: dict[str, Any] = {
        "statements": [each.as_json() for each in made],
        "differing_from_ledger": [each.hex() for each in compared.differing],
        "is_right": _is_right(made, compared),
    }
    texts = resolve_name_ids(opened, _referenced_names(made)) if details else {}
    count = sum(each.movements.count for each in made)
    state = "final" if all(each.is_final for each in made) else "so far"
    word = "add up" if data["is_right"] else "DO NOT ADD UP"
    return Report(
        data,
        f"{len(made)} account{'' if len(made) == 1 else 's'}, {count} movements, {state}: "
        f"they {word} to the last unit.",
        tables=[
            _statement_table(kept, names, each, texts, period, details=details) for each in made
        ],
    )


def _statement_table(
    kept: Projection,
    names: Names,
    made: Statement,
    texts: Mapping[bytes, str],
    period: Period,
    *,
    details: bool,
) -> Table:
    """Formats one account's statement as a table.

    Piped rows each include the account and the unit.
    """
    labels = _with_providers(kept, names, made, texts) if details else texts
    sheet = StatementFormatter(made, names, labels, period.zone)
    keys = [
        by
        for by in BREAKDOWNS
        if by not in _OPTIONAL_BREAKDOWNS or (details and any(made.flows[by]))
    ]
    return Table(
        ("", "count>", "in>", "out>", "on hold>"),
        list(sheet.rows(keys, with_usage=details)),
        title=sheet.title,
        note=sheet.end,
        piped=_statement_rows(names, made, texts, keys, with_usage=details),
    )


def _with_providers(
    kept: Projection, names: Names, made: Statement, texts: Mapping[bytes, str]
) -> dict[bytes, str]:
    """Adds the provider to each model that the account bought from several. A name keeps the ID
    that `texts` has appended only if two lines would otherwise look the same.
    """
    labels = {name: text.removesuffix(f" {name.hex()}") for name, text in texts.items()}
    bought = Selection([made.account], made.from_ns, made.to_ns, Side.DEBIT)
    providers, by_text = defaultdict[bytes, list[str]](list), defaultdict[str, set[bytes]](set)
    for group in sums(kept, bought, Dimension.MODEL, Dimension.PROVIDER):
        if group.model in labels and group.provider:
            providers[group.model].append(names.account(AccountId(group.provider)))
            by_text[labels[group.model]].add(group.provider)
    for model, own in providers.items():
        if len(by_text[labels[model]]) > 1:
            labels[model] += f" from {', '.join(own)}"
    meters = {bytes.fromhex(model): set[bytes]() for model in made.flows["model"]}
    for model, meter in made.usage:
        meters.setdefault(model, set()).add(meter)
    for listed in (meters.keys() - {b""}, *meters.values()):
        counts = Counter(labels[each] for each in listed)
        labels |= {x: f"{labels[x]} {x.hex()}" for x in listed if counts[labels[x]] > 1}
    return labels


def _referenced_names(made: list[Statement]) -> set[bytes]:
    models = {bytes.fromhex(model) for each in made for model in each.flows["model"]}
    return models.union(*(name for each in made for name in each.usage))


def _statement_rows(
    names: Names,
    made: Statement,
    texts: Mapping[bytes, str],
    keys: Sequence[str],
    *,
    with_usage: bool,
) -> list[tuple[str, ...]]:
    name = names.account(made.account)

    def written(steps: int) -> str:
        return names.money(steps, made.unit)

    def row(by: str, what: str, flow: Flow) -> tuple[str, ...]:
        change = flow.change
        money = (change.credits_posted, change.debits_posted, change.debits_pending)
        return (name, by, what, str(flow.count), *map(written, money))

    def ends(what: str, balance: int, held: int) -> tuple[str, ...]:
        return (name, "", what, "", written(balance), "", written(held))

    rows = [ends("opening balance", made.opening.balance, made.opening.debits_pending)]
    for by in keys:
        for what, flow in made.flows[by].items():
            label = what or "none"
            if by == "counterparty" and what:
                label = names.account(AccountId(bytes.fromhex(what)))
            if by == "model" and what:
                label = texts[bytes.fromhex(what)]
            rows.append(row(by, label, flow))
    for (model, meter), used in made.usage.items() if with_usage else ():
        label = f"{texts[meter]} of {texts[model]}" if model else texts[meter]
        quantities = str(used.credit), str(used.debit)
        rows.append((name, "meter", label, str(used.count), *quantities, ""))
    rows.append(row("", "movements", made.movements))
    rows.append(ends("closing balance", made.closing.balance, made.closing.debits_pending))
    return rows
