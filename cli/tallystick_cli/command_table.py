"""The table of top-level commands, which are imported on first use.

`tallystick --help` must be fast and must work with only the SDK installed, so the table holds just
each command's name, module and help text.
"""

import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from copy import copy
from dataclasses import is_dataclass
from functools import cache, wraps
from importlib import import_module
from inspect import Parameter
from typing import TYPE_CHECKING, Any, Final

import typer
from typer.core import TyperCommand, TyperGroup

from tallystick_cli.command_registration import TITLES, Entry, Panels
from tallystick_cli.help_types import use_plain_types
from tallystick_cli.repeated_options import check_repeated_options
from tallystick_cli.support.collector import importing

if TYPE_CHECKING:
    from typer._click.core import Command, Context

# Typer adds these options to every app, but only the root command should have them.
_COMPLETION: Final = frozenset({"install_completion", "show_completion"})
# Optional packages that add commands. The SDK imports only their `commands` modules.
_OPTIONAL_PACKAGES: Final = (
    "tallystick_cluster",
    "tallystick_admin",
    "tallystick_demo",
    "tallystick_loadtests",
)
# Commands that new users guess, and that no similar spelling would lead to.
_GUESSES: Final = {
    "balance": "account show ACCOUNT",
    "balances": "account list",
    "deposit": "issue",
    "mint": "issue",
    "send": "transfer",
}
# What `--help` lists: the first commands of each of the three ways to use Tallystick.
OVERVIEW: Final = {
    "Pay from a program": ("dev", "account", "transfer", "receipt"),
    "Run a ledger with other providers": (
        "cluster",
        "prepare",
        "node",
        "status",
        "backup",
        "netting",
    ),
    "Sell model calls": ("shop", "gateway", "console"),
}


def _sdk_entry(place: str, help_text: str) -> Entry:
    return Entry(f"{__package__}.commands.{place}", help_text)


# Grouped by audience.
OWN: Final[Panels] = {
    "Start here": {
        "gateway": Entry(
            "tallystick_gateway.cli.commands:app",
            "Sell access to a model server, billed per token.",
            "gateway",
        ),
        "console": Entry(
            "tallystick_console.commands:app", "Log in to a gateway's web console.", "console"
        ),
        "principal": _sdk_entry("principal:app", "Register companies, people and services."),
        "unit": _sdk_entry("unit:app", "Register currencies and tokens."),
        "account": _sdk_entry("account:app", "Open, show, freeze and close accounts."),
        "transfer": _sdk_entry("payments:transfer_app", "Pay from one account to another."),
        "status": _sdk_entry("status.command:app", "Show the status of all nodes."),
    },
    "Money": {
        "issue": _sdk_entry("payments:issue_app", "Issue new units."),
        "burn": _sdk_entry("payments:burn_app", "Destroy units you issued."),
        "credit": _sdk_entry("payments:credit_app", "Set an account's credit limit."),
        "top-up": Entry(
            "tallystick_gateway.cli.top_up:app",
            "Credit customers for payments made outside the ledger.",
            "gateway",
        ),
        "refund": _sdk_entry(
            "corrections.command:refund_app", "Refund a payment that you received."
        ),
        "dispute": _sdk_entry(
            "corrections.command:dispute_app", "Dispute a payment, or respond to a dispute."
        ),
        "exchange": _sdk_entry("exchange:app", "Swap one unit for another at a quoted rate."),
        "channel": _sdk_entry("channel:app", "Pay for many requests with signed vouchers."),
        "netting": _sdk_entry("netting.command:app", "Net mutual debts and settle the remainder."),
    },
    "Between ledgers": {
        "introduce": _sdk_entry("introduce:app", "Add a payee on another ledger, or a relayer."),
        "outcome": _sdk_entry("cross_ledger:app", "Show the outcome of a cross-ledger payment."),
        "bridge": Entry(
            "tallystick_bridge.commands:app",
            "Run a relayer for cross-ledger payments.",
            "bridge",
        ),
    },
    "Metering and prices": {
        "market": _sdk_entry("market:app", "Compare the prices of all sellers."),
        "reserve": _sdk_entry("reserve:reserve_app", "Place a hold on funds for a seller."),
        "extend": _sdk_entry("reserve:extend_app", "Increase a hold or extend its expiry."),
        "capture": _sdk_entry("capture:capture_app", "Charge a hold for actual usage."),
        "release": _sdk_entry(
            "capture:release_app", "Release a hold's remaining funds to the payer."
        ),
        "hold": _sdk_entry("hold:list_app", "List holds and their remaining amounts."),
        "claim": _sdk_entry("claim:app", "List, pay or waive charges that exceeded a hold."),
        "meter": _sdk_entry("meter:app", "Price usage and pay for it in one step."),
        "prices": _sdk_entry("prices:app", "Look up prices in public price catalogs, offline."),
    },
    "Selling": {
        "card": _sdk_entry("card.command:app", "Publish, withdraw and show rate cards."),
        "name": _sdk_entry("name:app", "Register names of models, meters and regions."),
        "quote": _sdk_entry("quote:app", "Sign and verify quotes for individual customers."),
        "reprice": _sdk_entry(
            "corrections.command:reprice_app", "Recalculate a charge and refund the difference."
        ),
        "bill": _sdk_entry(
            "bill.command:app", "Show customers' charges for a month or another period."
        ),
        "reconcile": _sdk_entry(
            "reconcile:app", "Compare a provider's request log with its earnings."
        ),
        "log-proxy": Entry(
            "tallystick_gateway.cli.log_proxy:app",
            "Log a model server's calls for `reconcile`.",
            "gateway",
        ),
        "address-book": _sdk_entry("address_book:app", "Import another party's names."),
        "follow": _sdk_entry(
            "statement.command:follow_app", "Keep the local history cache current."
        ),
        "marketplace": _sdk_entry(
            "marketplace:app", "Set up an internal marketplace from a plan file."
        ),
    },
    "Limits and grants": {
        "key": _sdk_entry("key.command:app", "Create, delegate, revoke and recover signing keys."),
        "limit": _sdk_entry("limit:app", "Set spending limits on keys and accounts."),
        "mandate": _sdk_entry(
            "meter:mandate_app", "Authorize a seller to charge an account, up to a cap."
        ),
        "grant": _sdk_entry("grant:grant_app", "Pay a share of another principal's usage."),
        "list": _sdk_entry("grant:list_app", "Register the sellers or models that a grant covers."),
        "relation": _sdk_entry(
            "grant:relation_app", "Declare which principals are related parties."
        ),
        "rows": _sdk_entry("rows:app", "List stored state, such as quotes and ID lists."),
        "zone": _sdk_entry("zone:app", "Publish time zones for calendar-based limits."),
    },
    "Operating nodes": {
        "members": _sdk_entry("members:app", "Show and track the cluster's membership."),
        "rules": _sdk_entry("rules.command:app", "Show or upgrade the ledger's rules version."),
        "proposal": _sdk_entry(
            "proposal:app", "List and sign proposals that need several operators."
        ),
    },
    "Proofs and reports": {
        "history": _sdk_entry("history.command:app", "List an account's transaction history."),
        "repeated": _sdk_entry(
            "repeated_references:app", "List payment references used more than once."
        ),
        "show": _sdk_entry("show:app", "Show the outcome of a submitted envelope."),
        "statement": _sdk_entry(
            "statement.command:app", "Summarise account activity for a period."
        ),
        "export": _sdk_entry("export:app", "Export postings and charges to files."),
        "receipt": _sdk_entry(
            "receipt.command:app", "Save a signed receipt that anyone can verify."
        ),
        "verify": _sdk_entry("receipt.command:verify_app", "Verify a signed receipt offline."),
        "checkpoint": _sdk_entry(
            "checkpoint:app", "Save a signed checkpoint and verify the log against it."
        ),
        "trail": _sdk_entry("trail:app", "Show the audit log of auditor and operator activity."),
    },
}


@cache
def panels() -> Panels:
    brought: list[Panels] = [OWN]
    for package in _OPTIONAL_PACKAGES:
        with suppress(ModuleNotFoundError):
            brought.append(import_module(f"{package}.commands").COMMANDS)
    found: dict[str, dict[str, Entry]] = {}
    for title in TITLES:
        those = [each for panels_of in brought for each in panels_of.get(title, {}).items()]
        found[title] = dict(sorted(those, key=lambda each: not each[1].is_first))
    return found


@cache
def entries() -> Mapping[str, Entry]:
    return {name: entry for panel in panels().values() for name, entry in panel.items()}


def load(name: str, subcommand: str = "") -> "Command":
    """Imports and builds the top-level command called `name`.

    If it has the given subcommand, its other subcommands are left out, which saves building them.

    Raises:
        ConfigurationError: The command's optional dependencies are not installed.
    """
    entry = entries()[name]
    with _reporting_missing_extra(name):
        app = _only(subcommand, _import_app(entry))
    groups = [each.typer_instance for each in app.registered_groups if each.typer_instance]
    for each in (command for group in (app, *groups) for command in group.registered_commands):
        if each.callback is not None:
            each.callback = _expand_options(each.callback)
    command = typer.main.get_command(app)
    command.name = name
    if isinstance(command, TyperGroup):
        command.help = entry.help  # a standalone command keeps its own, longer help
    command.params = [each for each in command.params if each.name not in _COMPLETION]
    use_plain_types(command)
    check_repeated_options(command)
    _summarize_subcommands(command)
    # A command may import further packages while it runs.
    vars(command)["invoke"] = _reporting_missing_extra(name)(command.invoke)
    return command


def _summarize_subcommands(command: "Command") -> None:
    """Makes a group list each subcommand with only the first sentence of its help."""
    for each in getattr(command, "commands", {}).values():
        sentence = " ".join((each.help or "").split()).partition(". ")[0]
        each.short_help = sentence.removesuffix(".") + "."
        _summarize_subcommands(each)


@contextmanager
def _reporting_missing_extra(name: str) -> Iterator[None]:
    try:
        yield
    except ModuleNotFoundError as error:
        if not (extra := entries()[name].extra):
            raise
        from tallystick.errors.missing_extras import not_installed  # noqa: PLC0415 - for --help

        raise not_installed(f"`tallystick {name}`", error, extra) from error


def _import_app(entry: Entry) -> typer.Typer:
    module, _, attribute = entry.place.partition(":")
    with importing():
        app: typer.Typer = getattr(import_module(module), attribute)
    return app


def _only(subcommand: str, app: typer.Typer) -> typer.Typer:
    wanted = [
        each
        for each in app.registered_commands
        if each.callback and subcommand == (each.name or each.callback.__name__.replace("_", "-"))
    ]
    if wanted and (app.registered_callback or len(app.registered_commands) > 1):
        app = copy(app)
        if not (app.registered_callback or app.info.callback):
            app.callback()(lambda: None)  # or typer would turn the group into its only command
        app.registered_commands, app.registered_groups = wanted, []
    return app


def _expand_options(command: Callable[..., None]) -> Callable[..., None]:
    """Replaces a command's first parameter, a dataclass, with one CLI option per field."""
    signature = inspect.signature(command, eval_str=True)
    own = list(signature.parameters.values())
    if not own or not is_dataclass(own[0].annotation):
        return command
    kind = own.pop(0).annotation
    fields = {
        name: Parameter(name, Parameter.KEYWORD_ONLY, default=getattr(kind, name), annotation=hint)
        for each in kind.__mro__  # the options of a subclass come first
        for name, hint in inspect.get_annotations(each, eval_str=True).items()
    }

    @wraps(command)
    def call(**given: object) -> None:
        options = kind(**{name: given.pop(name) for name in fields})
        command(options, **given)

    vars(call)["__signature__"] = signature.replace(parameters=[*own, *fields.values()])
    return call


class LazyGroup(TyperGroup):
    """A command group that imports a subcommand only when it is invoked."""

    def __init__(self, **attributes: Any) -> None:  # noqa: ANN401 - what typer passes on
        """Registers a placeholder for each command, so that `--help` can list it."""
        super().__init__(**attributes)
        use_plain_types(self)
        for title, panel in panels().items():
            for name, entry in panel.items():
                self.commands[name] = TyperCommand(name, help=entry.help, rich_help_panel=title)

    def parse_args(self, ctx: "Context", args: list[str]) -> list[str]:
        with importing():  # typer loads pydantic for the first option that it validates
            return super().parse_args(ctx, args)

    def get_help(self, ctx: "Context") -> str:
        """Returns help that lists only the commands of the overview."""
        overview = copy(self)
        overview.commands = {
            name: TyperCommand(name, help=entries()[name].help, rich_help_panel=title)
            for title, names in OVERVIEW.items()
            for name in names
            if name in entries()
        }
        overview.epilog = "`tallystick --help-all` lists all commands and the exit codes."
        return overview.get_full_help(ctx)

    def get_full_help(self, ctx: "Context") -> str:
        return super().get_help(ctx)

    def resolve_command(
        self, ctx: "Context", args: list[str]
    ) -> "tuple[str | None, Command | None, list[str]]":
        """Imports the invoked command and returns it in place of its placeholder."""
        if args[0] in _GUESSES and not ctx.resilient_parsing:
            ctx.fail(f"No such command {args[0]!r}. Did you mean '{_GUESSES[args[0]]}'?")
        name, command, rest = super().resolve_command(ctx, args)
        if name is not None and name in entries():
            command = load(name, *rest[:1])
        return name, command, rest
