"""`tallystick gateway`: creates and runs a gateway. The other subcommands are in `cli/`."""

import logging
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer
from typer.core import TyperGroup

from tallystick import Client, InvalidArgument, Scope, new_key_file, write_key_file
from tallystick.environment import MACHINE
from tallystick.profile import find_profile, load_signer
from tallystick.texts.escaping import for_terminal
from tallystick.texts.settings_files import Address, Section, validate_settings
from tallystick.texts.text_files import read_text, read_toml, write_text
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.options import JsonOption, Options
from tallystick_cli.support.output import Report
from tallystick_cli.support.posted_records import try_read
from tallystick_gateway import setup
from tallystick_gateway.cli import audit, database, hub, joining, keys, providers, shared, teams
from tallystick_gateway.cli.netting import joining_steps
from tallystick_gateway.cli.shared import DIRECTORY, Directory
from tallystick_gateway.hub.joining import publish_fee_card
from tallystick_gateway.limits import MAX_STOP_AFTER_S
from tallystick_gateway.monitoring.problem_list import list_problems
from tallystick_gateway.runtime import replicas
from tallystick_gateway.settings import FILE_NAME, Console, Name, Settings, commission_rate
from tallystick_gateway.store import name_owner

if TYPE_CHECKING:
    from typer._click.core import Context

PANELS: Final = {
    "Set up and run": ("init", "run", "status", "names", "uncharged"),
    "Customers": ("add-customer", "customers", "customer", "invite", "custody"),
    "API keys": ("new-key", "keys", "restrict", "limit", "discount", "rotate", "revoke", "attach"),
    "A hub's providers": (
        "add-provider",
        "providers",
        "accept-provider",
        "pause-provider",
        "remove-provider",
    ),
    "As a provider or customer": ("join", "renew", "leave", "authorize", "takeover-code"),
    "Admin API": ("new-token", "tokens", "revoke-token"),
    "Audit log": ("audit-log", "export-audit-log", "verify-audit-log"),
    "Database": ("backup", "restore", "repeat-revocations", "upgrade-database", "rotate-secret"),
}


class PanelGroup(TyperGroup):
    """A command group whose help has the panels and the order of `PANELS`."""

    def get_help(self, ctx: "Context") -> str:
        for title, names in PANELS.items():
            for name in names:
                self.commands[name] = self.commands.pop(name)  # moves it to the end
                vars(self.commands[name])["rich_help_panel"] = title
        return super().get_help(ctx)


app = typer.Typer(
    cls=PanelGroup,
    no_args_is_help=True,
    help="Sell model servers through OpenAI's and Anthropic's APIs.",
)

_NOT_A_MEMBER: Final = (
    "The gateway's account can be paid only as a netting member. The unit's issuer runs the first\n"
    "command, and you the rest. MAX_DEBT is the most that the account may owe. To settle a debt,\n"
    "the settlement account needs a deposit, or `tallystick credit` from its issuer."
)

_ConsoleUrl = Annotated[
    str | None, typer.Option(help="The console's public address, such as https://ai.example.com.")
]
_TimeZone = Annotated[
    str | None, typer.Option(help="The time zone of the console's days. Default: UTC.")
]
_Commission = Annotated[
    str | None,
    typer.Option(help="What other providers pay you, in percent. A hub needs no --upstream."),
]
_ProviderName = Annotated[
    str, typer.Option(help="Your name as a provider. Default: `default`, or a hub's principal.")
]


class _InitOptions(Section):
    listen: Address | None
    metrics: Address | None
    admin_listen: Address | None = None
    name: Name = "default"


@app.command()
def init(
    options: Options,
    upstream: Annotated[
        str, typer.Option(help="The model server's base URL, such as http://HOST:PORT/v1.")
    ] = "",
    model: shared.Model = "",
    directory: Directory = DIRECTORY,
    unit: shared.Unit = "USD",
    price_list: shared.PriceList = None,
    price: shared.Price = "",
    max_output: shared.MaxOutput = 4096,
    listen: Annotated[str, typer.Option(help="The address for clients.")] = "127.0.0.1:8080",
    metrics: Annotated[str | None, typer.Option(help="The address for Prometheus.")] = None,
    name: _ProviderName = "",
    commission: _Commission = None,
    standalone: Annotated[
        bool,
        typer.Option(
            "--standalone",
            help="Copy the profile, without its keys, into the gateway's directory, so that a "
            "service or container needs no other files.",
        ),
    ] = False,
    console: Annotated[bool, typer.Option("--console", help="Serve the web console.")] = False,
    console_url: _ConsoleUrl = None,
    time_zone: _TimeZone = None,
) -> None:
    """Create a gateway with its own account. Requires the provider's OWNER key (-k)."""
    if not upstream and (commission is None or model or price or price_list):
        raise InvalidArgument(
            "Missing --upstream. For a hub without its own model server, pass --commission and "
            "omit --model, --price and --prices."
        )
    commission_rate(commission or "0")
    basics = {"listen": listen, "metrics": metrics, "name": name or "default"}
    validate_settings(_InitOptions, basics, "The options")
    given = {x: value for x, value in (("url", console_url), ("time_zone", time_zone)) if value}
    pages = validate_settings(Console, given, "The options") if console or given else None
    with options.session(sends=True) as opened:
        unit, routes = opened.book.save_unit(unit), {}
        if upstream:
            routes = shared.routes_of(upstream, model, price, price_list, unit, max_output)
        if standalone and not (directory / FILE_NAME).exists():  # `open_gateway` reports that
            file = find_profile(options.profile)
            if file is not None and file.parent.resolve() == directory.resolve():
                raise InvalidArgument(
                    f"--standalone would overwrite the profile in {directory}.",
                    advice="Choose another --dir.",
                )
            replicas.copy_profile(options.profile, directory, opened.book.units)
        own = opened.book.principal_name(opened.client.principal)
        settings = setup.open_gateway(
            opened.client,
            directory,
            unit=unit,
            owner=opened.client.signer,
            routes=routes,
            profile=directory if standalone else opened.directory,
            listen=listen,
            metrics=metrics,
            name=name or (own if commission and own in opened.book.principals else "default"),
            commission=commission,
            console=pages,
        )
        setup.note_account(opened.book, settings)
        commands, warning = try_read(lambda: joining_steps(opened, settings, options.key), ([], ""))
    if commands and not options.as_json:
        typer.echo(_NOT_A_MEMBER)
        for each in commands:  # unlike a report's facts, a command must not be wrapped
            typer.echo(f"  {for_terminal(each)}")
    options.report(
        {
            "dir": str(directory),
            "account": settings.account,
            "netting_commands": commands,
            "warning": warning or None,
        },
        f"Created {directory / FILE_NAME}.{shared.public_prices_notice(settings, ' ')} "
        "Next: an API key, then `tallystick gateway run`.",
        shared.warning_facts(warning),
    )


@app.command()
def names(options: Options, directory: Directory = DIRECTORY) -> None:
    """Register the names of the gateway's priced models on the ledger, and publish the card for its
    commission. Adds a PRICE key if needed. Requires the provider's OWNER key (-k).
    """
    own = name_owner.read(shared.keys_in(directory).database)
    with options.session(sends=True) as opened:
        is_new = _add_price_key(opened.client, directory)
        settings = Settings.load(directory)
        in_use = [own.principal] if own else []  # grants and reports know its names by their IDs
        setup.register_names(opened.client, settings, opened.client.signer, of=in_use)
        commission, owner = settings.commission or "0", opened.client.signer
        publish_fee_card(opened.client, settings.unit, commission, owner=owner)
    texts = [text for _, text in settings.quoted_names]
    options.report(
        {"names": texts},
        f"Registered: {', '.join(texts) or 'nothing'}."
        + (" Added a PRICE key: restart the gateway." if is_new else ""),
    )


def _add_price_key(client: Client, directory: Path) -> bool:
    """Gives a gateway a PRICE key if routes with prices were added and it has none."""
    file = directory / FILE_NAME
    lines, added = read_toml(file), {"directory": directory, "price_key": setup.PRICE_KEY}
    settings = validate_settings(Settings, lines | added, str(file))
    if "price_key" in lines or not settings.quoted_names:
        return False
    if load_signer(settings.file(settings.key), client.genesis).principal != client.principal:
        raise InvalidArgument(
            "This key does not own the gateway.", advice="Pass its OWNER key: -k."
        )
    made = new_key_file(MACHINE.random_bytes(32), directory.name, client.principal)
    client.keys.add(made.key, Scope.PRICE)
    write_key_file(directory / setup.PRICE_KEY, made, replace=True)
    write_text(file, f'price_key = "{setup.PRICE_KEY}"\n{read_text(file)}')
    return True


@app.command()
def run(
    directory: Directory = DIRECTORY,
    release: Annotated[
        bool,
        typer.Option(
            "--release",
            help="Start with a lost journal or a copied directory: release unknown holds.",
        ),
    ] = False,
    workers: Annotated[int, typer.Option(min=1, max=256, help="Processes that serve calls.")] = 1,
    listen: Annotated[str | None, typer.Option(help="Overrides the address for clients.")] = None,
    metrics: Annotated[
        str | None, typer.Option(help="Overrides the address for Prometheus.")
    ] = None,
    admin_listen: Annotated[
        str | None, typer.Option(help="Overrides the admin API's own address.")
    ] = None,
    stop_after_s: Annotated[
        int | None,
        typer.Option(
            min=0,
            max=MAX_STOP_AFTER_S,
            help="Overrides the seconds for which shutdown lets running calls finish.",
        ),
    ] = None,
) -> None:
    """Run the gateway until Ctrl-C or SIGTERM. With TALLYSTICK_GATEWAY_DATABASE, an empty directory
    becomes a replica.
    """
    from tallystick_gateway.runtime import server, supervisor  # noqa: PLC0415 - slow to import

    logging.basicConfig(format=supervisor.LOG_FORMAT, level=logging.INFO)
    addresses = {"listen": listen, "metrics": metrics, "admin_listen": admin_listen}
    given = validate_settings(_InitOptions, addresses, "The options")
    replicas.prepare(directory)
    changes = given.model_dump(exclude_unset=True, exclude_none=True)
    if stop_after_s is not None:
        changes["stop_after_s"] = stop_after_s
    settings = Settings.load(directory).model_copy(update=changes)
    server.run(settings, releases_strangers=release, ready=_print_ready, workers=workers)


@app.command()
def status(
    directory: Directory = DIRECTORY,
    check: Annotated[
        bool, typer.Option("--check", help="Exit with code 1 if something needs a person.")
    ] = False,
    as_json: JsonOption = False,
) -> None:
    """List the gateway's problems, each with its cause and its cure."""
    problems = list_problems(shared.keys_in(directory).database)
    data = {"problems": [*map(str, problems)], "details": [each.as_json() for each in problems]}
    if not as_json:
        for each in problems:
            # Unlike a report's facts, a command must not be wrapped.
            lines = f"problem  {each.cause()}", f"cure     {each.cure()}", f"{'':9}{each.command}"
            typer.echo("".join(f"{for_terminal(line)}\n" for line in lines if line.strip()))
    Report(data, f"Found {counted(len(problems), 'problem')}.").print(as_json=as_json)
    if check and any(each.wording.needs_person for each in problems):
        raise typer.Exit(1)


def _print_ready(url: str) -> None:
    typer.echo(f"Serving at {url}. Ctrl-C stops it.")


app.callback()(audit.act_as_user)
for _group in (keys.app, hub.app, joining.app, teams.app, providers.app, database.app, audit.app):
    app.registered_commands += _group.registered_commands
app.add_typer(teams.customer_app, name="customer")
app.add_typer(teams.custody_app, name="custody")
