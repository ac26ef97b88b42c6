"""`tallystick console`: a gateway's login links and lost calls, and the auditor's console."""

import re
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick import InvalidArgument
from tallystick.texts.settings_files import validate_settings
from tallystick_cli.support.formatting import counted, moment
from tallystick_cli.support.options import JsonOption, KeyOption, Options, ProfileOption
from tallystick_cli.support.output import Report, Table
from tallystick_cli.support.report_period import ZoneOption
from tallystick_console.web import signed_links
from tallystick_gateway.cli.audit import act_as_user
from tallystick_gateway.cli.shared import DIRECTORY, Directory, keys_in
from tallystick_gateway.customers.logins import origin_of, staff_login
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.settings import Console, Settings
from tallystick_gateway.store import status
from tallystick_gateway.store.logins import LINK_LIFE_S, Logins, Role
from tallystick_gateway.store.lost_calls import read_lost_calls
from tallystick_gateway.store.providers import ProviderFile

app = typer.Typer(no_args_is_help=True, help="Log in to a gateway's web console.")
app.callback()(act_as_user)


class _StaffRole(StrEnum):
    SELLER = "seller"
    PROVIDER = "provider"
    OPERATOR = "operator"


_Role = Annotated[_StaffRole, typer.Argument(help="Whose pages to open.")]
_INCOMPLETE: Final = (
    "Calls are unknown if the console had not read them, or if its cache was lost too. To find "
    "them, compare your server's log with `tallystick reconcile`."
)
_Provider = Annotated[str, typer.Argument(help="The provider's name, for the role provider.")]
_Person = Annotated[str, typer.Option(help="Whose login it is, for the audit log.")]


@app.command()
def link(
    role: _Role,
    provider: _Provider = "",
    directory: Directory = DIRECTORY,
    minutes: Annotated[
        int, typer.Option(min=1, max=7 * 24 * 60, help="How long the link stays valid.")
    ] = LINK_LIFE_S // 60,
    person: _Person = "",
    as_json: JsonOption = False,
) -> None:
    """Print a link that logs in once. Customers need none: they paste their API key."""
    database, settings = keys_in(directory).database, Settings.load(directory)
    origin = origin_of(settings)
    login = staff_login(database, settings, Role(role), provider, person)
    url = Logins(database).create_link(origin, login, minutes * 60)
    if as_json:
        Report({"url": url}, url).print(as_json=True)
    else:
        typer.echo(url)  # never wrapped


@app.command()
def login(
    options: Options,
    file: Annotated[Path, typer.Argument(help="The provider file that `gateway join` wrote.")],
    url: Annotated[str, typer.Argument(help="The hub's address, such as https://ai.example.com.")],
) -> None:
    """Print a link that logs a provider in once, within 5 minutes. Requires its OWNER key."""
    joined, given = ProviderFile.load(file), re.sub("(/console|/v1)?/?$", "", url, count=1)
    base = str(validate_settings(Console, {"url": given}, "The arguments").url)
    with options.session() as opened:
        client, key = opened.client, opened.client.signer.key
        if not signed_links.is_owner_key(client, joined, key.public_key, key):
            raise InvalidArgument(f"This is not an OWNER key of {joined.name}.", advice="Pass -k.")
        signed = signed_links.sign_link(client, base, joined, key)
    if options.as_json:
        options.report({"url": signed}, signed)
    else:
        typer.echo(signed)  # never wrapped


@app.command()
def logout(
    role: _Role,
    provider: _Provider = "",
    directory: Directory = DIRECTORY,
    person: _Person = "",
    as_json: JsonOption = False,
) -> None:
    """End all sessions and unused links of a role. For a customer, rotate or revoke its key."""
    database, settings = keys_in(directory).database, Settings.load(directory)
    count = Logins(database).end_all(staff_login(database, settings, Role(role), provider, person))
    Report({"ended": count}, f"Ended {counted(count, 'login')}.").print(as_json=as_json)


@app.command()
def lost_calls(directory: Directory = DIRECTORY, as_json: JsonOption = False) -> None:
    """List the calls and refunds that restores of the ledger have lost, oldest first."""
    database, settings = keys_in(directory).database, Settings.load(directory)
    calls = sorted(read_lost_calls(database), key=lambda each: each.timestamp_ns)
    if not calls:
        origin_of(settings)  # without a console, an empty list would prove nothing
    total = sum(each.amount for each in calls)
    listed = [
        x._asdict() | {"timestamp_ns": str(x.timestamp_ns), "amount": str(x.amount)} for x in calls
    ]
    rows = [
        (moment(x.timestamp_ns), x.provider, x.customer, x.model, x.hold, str(x.amount))
        for x in calls
    ]
    known = "The console has saved nothing about lost calls."
    if calls:
        known = (
            f"The console knows of {counted(len(calls), 'lost record')}, worth {total:,} minor "
            f"units of {settings.unit}."
        )
    problems = status.read_problems(database) or ()
    notices = [each.cause() for each in problems if each.kind is ProblemKind.SHOP_RESTORED]
    warning = " ".join([*notices, _INCOMPLETE])
    Report(
        {"calls": listed, "total": str(total), "unit": settings.unit, "warning": warning},
        f"{known} {warning}",
        table=Table(("time", "provider", "customer", "model", "hold", "minor units>"), rows),
    ).print(as_json=as_json)


@app.command()
def audit(
    profile: ProfileOption = None,
    key: KeyOption = None,
    directory: Annotated[
        Path, typer.Option("--dir", help="Directory for this console's logins and totals.")
    ] = Path("tallystick-audit"),
    listen: Annotated[str, typer.Option(help="Address to serve at.")] = "127.0.0.1:8091",
    url: Annotated[
        str | None, typer.Option(help="Public address, if a TLS proxy is in front.")
    ] = None,
    zone: ZoneOption = "UTC",
) -> None:
    """Serve a read-only console for the whole ledger, and print a link that logs in once.

    Requires an AUDIT key, and no gateway.
    """
    from tallystick_console.auditor.server import run  # noqa: PLC0415 - an extra

    run(profile, key, directory, listen, url, zone, typer.echo)
