"""The commands for one customer, its members, and the custody seed."""

from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any

import typer

from tallystick import InvalidArgument, KeyFile, LedgerId, PrincipalId
from tallystick.keys.keyfile import existing_or_new, write_key_file
from tallystick.texts.text_files import read_text
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.options import JsonOption, Options
from tallystick_cli.support.output import HIDDEN, Report, Table
from tallystick_gateway.cli import shared
from tallystick_gateway.cli.shared import DIRECTORY, KEEP_IT, Directory, serve_customers
from tallystick_gateway.customers import custody
from tallystick_gateway.customers.budgets import WINDOWS, read_amount, read_budget
from tallystick_gateway.customers.managed import Customers, takeover_code
from tallystick_gateway.customers.member_import import import_staff
from tallystick_gateway.store.api_keys import MAIN
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.debits import CHARGEBACK, RETURN

app = typer.Typer()
customer_app = typer.Typer(no_args_is_help=True, help="Manage one customer and its members.")
custody_app = typer.Typer(no_args_is_help=True, help="Protect the money of managed customers.")
_IMPORT_WARNINGS = {
    "ignored_columns": "ignored columns",
    "disabled": "disabled, not added",
    "unknown_models": "models not on sale",
}
_Name = Annotated[str, typer.Argument(help="The customer's name or account.")]
_Member = Annotated[str, typer.Option(help="The member's identity, or its API key's name.")]


def _run(
    options: Options, directory: Path, name: str, work: shared.CustomerWork[object], done: str
) -> None:
    async def run(service: Customers, customer: Customer) -> dict[str, Any]:
        await work(service, customer)
        return await service.describe(await service.customer(customer.account))

    found = shared.serve_customer(options, directory, name, run)
    options.report(found, done, shared.uncovered_warning(found["uncovered"]))


@customer_app.command()
def show(options: Options, name: _Name, directory: Directory = DIRECTORY) -> None:
    """Show a customer's balance and limit, and each member's budget and spending."""
    found = shared.serve_customer(options, directory, name, lambda x, y: x.describe(y))

    def cells(budget: dict[str, dict[str, str]]) -> list[str]:
        return [
            f"{budget[x]['used']} of {budget[x]['amount']}" if x in budget else "-" for x in WINDOWS
        ]

    rows = [("all together", "-", *cells(found["limit"]))] + [
        ("main key" if x["member"] == MAIN else x["member"], x["name"], *cells(x["budget"]))
        for x in found["members"]
    ]
    names = "account", "contact", "state", "available", "takeover"
    shown = found | {"available": found["available"] or HIDDEN}
    facts = [(each, str(shown[each])) for each in names if shown[each]]
    if Decimal(found["owed"] or 0):
        facts.append(("owed", f"{found['owed']}, in open claims: see `tallystick gateway status`"))
    facts += shared.uncovered_warning(found["uncovered"])
    title = (
        f"{found['display_name'] or found['name']}, {'' if found['is_managed'] else 'not '}managed."
    )
    table = Table(("member", "API key", *(f"{x}, {found['unit']}>" for x in WINDOWS)), rows)
    options.print(Report(found, title, facts, table=table))


@customer_app.command()
def edit(
    options: Options,
    name: _Name,
    display_name: shared.DisplayName = None,
    contact: shared.Contact = None,
    directory: Directory = DIRECTORY,
    new_name: Annotated[str | None, typer.Option("--name", help="Its name in commands.")] = None,
) -> None:
    """Change a customer's name, display name or contact."""

    async def work(service: Customers, customer: Customer) -> None:
        await service.edit(customer, name=new_name, display_name=display_name, contact=contact)

    _run(options, directory, name, work, "Changed.")


@customer_app.command()
def budget(
    options: Options,
    name: _Name,
    daily: shared.Daily = None,
    monthly: shared.Monthly = None,
    total: shared.Total = None,
    member: _Member = "",
    default: Annotated[bool, typer.Option("--default", help="For new members.")] = False,
    directory: Directory = DIRECTORY,
) -> None:
    """Change a customer's limit, a member's budget, or the default budget. What was spent still
    counts. An unmanaged customer's OWNER key (-k) must sign.
    """
    given = shared.budget_of(daily, monthly, total)
    if not given or (member and default):
        raise InvalidArgument(
            "Pass --daily, --monthly or --total, and not --member with --default."
        )

    async def work(service: Customers, team: Customer) -> None:
        amounts = read_budget(service.amounts, given)
        if member:
            await service.set_budget(team, member, amounts)
        else:
            await (service.set_default_budget if default else service.set_limit)(team, amounts)

    _run(options, directory, name, work, "Changed.")


@customer_app.command("import")
def import_members(
    options: Options,
    name: _Name,
    file: Annotated[Path, typer.Argument(help="A staff list in CSV or JSON, with `email`.")],
    directory: Directory = DIRECTORY,
) -> None:
    """Add all members in a file, or none. Its other columns can be name, daily, monthly, total,
    expires and models.
    """
    text = read_text(file, error_type=InvalidArgument)
    staff, added = shared.serve_customer(
        options, directory, name, lambda service, team: import_staff(service, team, text)
    )
    warnings = staff.warnings()
    facts = [
        (_IMPORT_WARNINGS[kind], ", ".join(names)) for kind, names in warnings.items() if names
    ]
    table = Table(("member", "name", "API key"), [tuple(key.values()) for key in added])
    headline = f"Added {counted(len(added), 'member')}. Keep the keys: they are not shown again."
    options.print(Report({"members": added, **warnings}, headline, facts, table))


@customer_app.command()
def remove(
    options: Options, name: _Name, member: _Member, directory: Directory = DIRECTORY
) -> None:
    """Remove a member, which ends its API keys and logins."""

    async def work(service: Customers, team: Customer) -> None:
        await service.remove(team, member)

    _run(options, directory, name, work, "Removed.")


@customer_app.command()
def replace_key(options: Options, name: _Name, directory: Directory = DIRECTORY) -> None:
    """Give a customer a new main API key, also after the old one was revoked."""
    key, secret = shared.serve_customer(options, directory, name, lambda x, y: x.replace_key(y))
    api_keys = shared.keys_in(directory)
    warning = api_keys.get(key).expiry_warning(api_keys.database.now_ns())
    facts = [("API key", secret), *shared.warning_facts(warning)]
    options.report({"name": key, "api_key": secret, "warning": warning}, KEEP_IT, facts)


@customer_app.command()
def pause(options: Options, name: _Name, directory: Directory = DIRECTORY) -> None:
    """Refuse new calls with all of a customer's API keys."""
    _run(options, directory, name, lambda x, y: x.pause(y), "Paused.")


@customer_app.command()
def resume(options: Options, name: _Name, directory: Directory = DIRECTORY) -> None:
    """End a pause, or reopen an unmanaged customer."""
    _run(options, directory, name, lambda x, y: x.pause(y, is_paused=False), "Resumed.")


@customer_app.command()
def close(options: Options, name: _Name, directory: Directory = DIRECTORY) -> None:
    """Revoke all of a customer's API keys. For a managed customer, also take back the unused credit
    and close the account, permanently.
    """
    _run(options, directory, name, lambda x, y: x.close(y), "Closed.")


@customer_app.command()
def debit(
    options: Options,
    name: _Name,
    withdrawal_id: Annotated[str, typer.Option("--id", help="Makes a repetition harmless.")],
    amount: Annotated[str, typer.Option(help="Such as '5 USD'. Default: all its credit.")] = "",
    chargeback: Annotated[
        bool, typer.Option("--chargeback", help="Take what is left, if that is less.")
    ] = False,
    directory: Directory = DIRECTORY,
) -> None:
    """Take back a managed customer's credit, to pay it out or after a chargeback."""

    async def work(service: Customers, customer: Customer) -> Report:
        wanted = (
            read_amount(service.amounts, shared.with_unit(amount), "amount") if amount else None
        )
        kind = CHARGEBACK if chargeback else RETURN
        taken = await service.withdraw(customer, kind, withdrawal_id, wanted)
        done = service.debits.describe(taken)
        summary = f"Took back {done['amount']} of {done['requested']} {done['unit']}."
        if taken.shortfall:
            summary += (
                f" After a restore of the ledger, {done['shortfall']} {done['unit']} could not be "
                "taken again. To collect that, use another --id."
            )
        return Report(done, summary)

    options.print(shared.serve_customer(options, directory, name, work))


@customer_app.command()
def approve_takeover(
    options: Options,
    name: _Name,
    code: Annotated[str, typer.Argument(help="What `gateway takeover-code` printed.")],
    directory: Directory = DIRECTORY,
) -> None:
    """Hand a managed customer's account over to a key of its own, permanently."""
    _run(options, directory, name, lambda x, y: x.approve_takeover(y, code), "Handed over.")


@app.command("takeover-code")
def write_takeover_code(
    target: Annotated[str, typer.Argument(help="The 96 digits that the console shows.")],
    out: Annotated[Path, typer.Option(help="File for your new OWNER key.")] = Path("owner.key"),
    as_json: JsonOption = False,
) -> None:
    """As a managed customer, create your own OWNER key, and the code with which the seller hands
    your account over to it. This needs no connection.
    """
    if len(target) != 96 or {*target} - {*"0123456789abcdef"}:
        raise InvalidArgument("Invalid target. Expected the 96 digits that the console shows.")
    ledger, principal = (
        LedgerId(bytes.fromhex(target[:64])),
        PrincipalId(bytes.fromhex(target[64:])),
    )
    is_new, held = not out.exists(), existing_or_new(out, out.stem)
    if not is_new and held.principal != principal:
        shared.new_file(out)
    write_key_file(out, KeyFile(held.key, principal, held.name), replace=True)
    code = takeover_code(held.key, ledger, principal)
    headline = f"Back up {out}: without it, nobody can move your money. The code is not secret."
    Report({"code": code, "key": str(out)}, headline, [("code", code)]).print(as_json=as_json)


_Seed = Annotated[Path, typer.Argument(help="The file with the custody seed.")]


@custody_app.command()
def export(file: _Seed, directory: Directory = DIRECTORY, as_json: JsonOption = False) -> None:
    """Write the custody seed to a new file. It can spend the money of all managed customers."""
    if file.exists():
        raise InvalidArgument(f"{file} already exists.", advice="Choose another file.")
    custody.export_seed(shared.keys_in(directory).database, file)
    Report({"file": str(file)}, f"Move {file} to offline storage.").print(as_json=as_json)


@custody_app.command()
def recover(
    file: _Seed,
    gap: Annotated[
        int, typer.Option(min=1, help="Unused indexes that end the scan.")
    ] = custody.GAP,
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """Find the managed accounts that the database has lost, and add them again."""
    seed = custody.read_seed(file)

    async def work(service: Customers) -> list[tuple[str, str, str]]:
        found = await custody.recover(service, seed, gap)
        return [(x.name, x.account, service.amounts.format(money)) for x, money in found]

    rows, names = serve_customers(directory, work), ("name", "account", "available")
    data = {"customers": [dict(zip(names, each, strict=True)) for each in rows]}
    headline = (
        f"Recovered {counted(len(rows), 'customer')}. If a customer's API keys are lost, run "
        "`gateway customer replace-key`. If this seed was stolen, run `gateway custody rotate`."
    )
    Report(data, headline, table=Table(names, rows)).print(as_json=as_json)


@custody_app.command()
def rotate(file: _Seed, directory: Directory = DIRECTORY, as_json: JsonOption = False) -> None:
    """After a theft, write a new seed to a file, and replace the ledger keys of all managed
    customers. If it is interrupted, repeat it with the same file.
    """
    seed = custody.next_seed(shared.keys_in(directory).database, file)
    count, lost = serve_customers(directory, lambda each: custody.replace_seed(each, seed))
    headline = f"Replaced the keys of {counted(count, 'customer')}. Move {file} to offline storage."
    facts = [("out of reach", each) for each in lost]
    Report({"replaced": count, "lost": lost}, headline, facts).print(as_json=as_json)
    if lost:
        raise typer.Exit(1)
