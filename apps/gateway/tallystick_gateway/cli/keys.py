"""The commands for a gateway's API keys."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick import (
    AccountId,
    InvalidArgument,
    MandateId,
    PrincipalId,
    read_key_file,
)
from tallystick.keys.keyfile import is_key_file
from tallystick.texts.amounts import format_amount
from tallystick_cli.support.amounts import AmountCommand
from tallystick_cli.support.formatting import counted, moment
from tallystick_cli.support.ids import parse_id
from tallystick_cli.support.mandate_choice import AUTO, only_mandate
from tallystick_cli.support.options import (
    AmountArgument,
    JsonOption,
    Options,
    receipt_data,
)
from tallystick_cli.support.output import Report, Table
from tallystick_gateway import setup
from tallystick_gateway.api_keys import ApiKey, Restrictions
from tallystick_gateway.cli import shared
from tallystick_gateway.cli.shared import DIRECTORY, KEEP_IT, Directory, SpendKeyFile, keys_in
from tallystick_gateway.customers import key_warnings, removal
from tallystick_gateway.customers.budgets import read_budget
from tallystick_gateway.customers.discounts import read_discount
from tallystick_gateway.customers.enrolment import active_mandates
from tallystick_gateway.customers.managed import Customers
from tallystick_gateway.customers.rules import NewMember
from tallystick_gateway.customers.teams import describe_key
from tallystick_gateway.settings import Settings
from tallystick_gateway.store.customers import Customer, get, page, principal_of
from tallystick_ledger.ids import NS_PER_S

app = typer.Typer()
_Name = Annotated[str, typer.Argument(help="The API key's name.")]
_UTC: Final = "UTC"
_Account = Annotated[str, typer.Option(help="The customer's account, by name or id.")]
_Mandates = Annotated[
    list[str] | None,
    typer.Option(
        help="Spend under this mandate instead; one per provider. `auto` takes the "
        "only active one to each."
    ),
]
_Customer = Annotated[str, typer.Option(help="The team, or with --mandate who gave that.")]
_Member = Annotated[str, typer.Option(help="The member's e-mail address. Default: the key's name.")]
_ActsFor = Annotated[
    str | None,
    typer.Option(help="Where each call names the member that pays: user, header:NAME or none."),
]
_Lead = Annotated[bool, typer.Option("--lead", help="Let it manage its team in the console.")]


@app.command()
def new_key(
    options: Options,
    name: _Name,
    account: _Account = "",
    daily: shared.Daily = None,
    zone: Annotated[str, typer.Option(help="With --account: the daily limit's time zone.")] = _UTC,
    mandate: _Mandates = None,
    customer: _Customer = "",
    like: Annotated[str, typer.Option(help="Pay like this API key, and share its limit.")] = "",
    models: shared.Models = None,
    providers: shared.Providers = None,
    regions: shared.Regions = None,
    expires: shared.Expires = None,
    rate_limit: shared.RateLimit = None,
    max_price: shared.MaxPrice = None,
    directory: Directory = DIRECTORY,
    monthly: shared.Monthly = None,
    total: shared.Total = None,
    member: _Member = "",
    lead: _Lead = False,
    spend_key: shared.SpendKey = None,
) -> None:
    """Create an API key. With --customer, it is a team member's, with its own budget. An unmanaged
    team signs with its OWNER key (-k), or sends a --spend-key. --account requires the customer's
    OWNER key, and --mandate the provider's.
    """
    if sum(map(bool, (account, customer, like))) != 1 or (mandate and not customer):
        raise InvalidArgument(
            "Pass exactly one of --customer, --account and --like. --mandate requires --customer."
        )
    is_member = customer and not mandate
    if not is_member and (monthly or total or member or lead or spend_key):
        raise InvalidArgument(
            "--monthly, --total, --member, --lead and --spend-key need a team.",
            advice="Pass --customer, without --mandate.",
        )
    if daily and not (account or is_member):
        reason = f"The key shares the limit of {like}." if like else "A mandate has its own caps."
        raise InvalidArgument(f"--daily requires --account or a team. {reason}")
    given = shared.restrictions_of(models, providers, regions, expires, rate_limit, max_price)
    api_keys = keys_in(directory)
    if like:
        secret = api_keys.make_copy(name, like, given)
    elif is_member:
        if zone != _UTC:
            raise InvalidArgument("A member's budget has its team's time zone. Omit --zone.")
        new = NewMember(member, name=name, restrictions=given, is_lead=lead)
        budget = shared.budget_of(daily, monthly, total)
        secret = _add_member(options, directory, customer, new, budget, spend_key)
    elif mandate:
        secret = _issue_mandated(options, directory, name, mandate, customer, given)
    else:
        secret = _issue(options, directory, name, account, (daily or "", zone), given)
    warning = key_warnings.after_adding(api_keys, name, has_mandates=bool(mandate))
    payer = api_keys.get(name).account
    facts = [("API key", secret), *shared.warning_facts(warning)]
    if mandate:  # no argument names the account
        facts.insert(0, ("paid from", _account_names(directory)(AccountId(bytes.fromhex(payer)))))
    data = {"name": name, "api_key": secret, "account": payer, "warning": warning}
    options.report(data, KEEP_IT, facts)


def _issue_mandated(
    options: Options,
    directory: Path,
    name: str,
    mandates: list[str],
    customer: str,
    restrictions: Restrictions,
) -> str:
    with options.session(sends=True) as opened:
        is_named = customer in opened.book.principals
        known = customer if is_named else principal_of(keys_in(directory).database, customer)
        principal = opened.book.principal(known)
        first, *more = _choose_mandates(
            directory, mandates, customer, principal, profile=opened.directory
        )
        return setup.issue_mandated_key(
            opened.client,
            directory,
            name,
            first,
            customer=principal,
            provider=opened.client.signer,
            more_mandates=more,
            restrictions=restrictions,
        )


def _choose_mandates(
    directory: Path,
    given: list[str],
    name: str,
    customer: PrincipalId,
    *,
    account: AccountId | None = None,
    profile: Path | None = None,
) -> list[MandateId]:
    """Returns the mandates that `given`, the values of `--mandate`, select.

    The values are IDs, or `auto` for the customer's only active mandate to each provider. With
    `auto`, `account` selects the paying account. `name` is the customer's name in error messages.
    """
    if AUTO not in given:
        return [MandateId(parse_id("mandate", each)) for each in given]
    if {*given} != {AUTO}:
        raise InvalidArgument("--mandate auto cannot be combined with the IDs of mandates.")
    by_provider = shared.serve_customers(
        directory,
        lambda each: active_mandates(each.client, each.database, customer, account),
        profile=profile,
    )
    if not by_provider:
        raise InvalidArgument(
            f"There is no active mandate from {name} to a provider of this gateway.",
            advice="The customer creates one with `tallystick mandate give`. If "
            "`tallystick mandate list` has it, pass its ID, or import the customer's names.",
        )
    return [only_mandate(active, f"from {name} to one provider") for active in by_provider]


def _issue(
    options: Options,
    directory: Path,
    name: str,
    account: str,
    limit: tuple[str, str],
    restrictions: Restrictions,
) -> str:
    daily, zone = limit
    with options.session(sends=True, owner=account) as opened:
        client, payer = opened.client, opened.book.account(account)
        budget = shared.session_budget(opened, opened.unit_of(payer), {"daily": daily})
        row = client.accounts.get(payer)
        if row is None or row.owner != client.principal:
            raise InvalidArgument(
                f"The signing key does not own the account {account}.",
                advice="Sign with the customer's OWNER key (-k), or use `gateway invite`.",
            )
        return setup.issue_api_key(
            client,
            directory,
            name,
            payer,
            owner=client.signer,
            daily_limit=budget.get("daily"),
            zone=zone,
            restrictions=restrictions,
        )


def _add_member(
    options: Options,
    directory: Path,
    customer: str,
    new: NewMember,
    budget: dict[str, str],
    spend_key: Path | None,
) -> str:
    file = SpendKeyFile.load(spend_key) if spend_key else None
    if file and budget:
        raise InvalidArgument("The key in --spend-key already has its budget.")
    if file:
        settings = Settings.load(directory)
        with shared.as_gateway(options, settings).session(sends=True) as opened:
            file.check(opened, settings)

    async def work(service: Customers, team: Customer) -> str:
        wanted = replace(new, budget=read_budget(service.amounts, budget))
        if file:
            file.require_account(team.principal, team.account)
            return await service.add_authorized(team, wanted, file.signer, file.team_key)
        return (await service.add(team, [wanted]))[0][1]

    return shared.serve_customer(options, directory, customer, work)


@app.command()
def rotate(name: _Name, directory: Directory = DIRECTORY, as_json: JsonOption = False) -> None:
    """Replace an API key's secret, so that the old secret stops working. The key keeps its limit
    and discount. Its child keys are revoked.
    """
    api_keys = keys_in(directory)
    children = sum(not each.revoked_at for each in api_keys.children(api_keys.get(name)))
    secret = api_keys.rotate(name)
    text = f"Revoked its {counted(children, 'child key')}. {KEEP_IT}" if children else KEEP_IT
    warning = api_keys.get(name).expiry_warning(api_keys.database.now_ns())
    facts = [("API key", secret), *shared.warning_facts(warning)]
    data = {"name": name, "api_key": secret, "warning": warning}
    Report(data, text, facts).print(as_json=as_json)


@app.command()
def attach(
    name: _Name,
    mandate: Annotated[
        list[str] | None,
        typer.Option(
            help="A mandate's ID; one per provider. `auto` takes the only active one to each."
        ),
    ] = None,
    spend_key: Annotated[Path | None, typer.Option(help="The file of a new SPEND key.")] = None,
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """Let an API key and its children pay with a new mandate or SPEND key. The secrets stay."""
    mandates, spender = set[MandateId](), None
    if mandate:
        payer = keys_in(directory).payer_of(name)
        account = _account_names(directory)(payer.account)
        mandates = {
            *_choose_mandates(directory, mandate, account, payer.principal, account=payer.account)
        }
    if spend_key and is_key_file(spend_key):
        spender = read_key_file(spend_key).key
    elif spend_key:
        file, key = SpendKeyFile.load(spend_key), keys_in(directory).get(name)
        file.require_account(key.principal, key.account)
        spender = file.signer.key
    shared.serve_customers(directory, lambda each: each.attach(name, mandates, spender))
    Report({"name": name}, f"Changed what pays for {name}.").print(as_json=as_json)


@app.command()
def restrict(
    name: _Name,
    models: shared.Models = None,
    providers: shared.Providers = None,
    regions: shared.Regions = None,
    expires: shared.Expires = None,
    rate_limit: shared.RateLimit = None,
    max_price: shared.MaxPrice = None,
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
    acts_for: _ActsFor = None,
) -> None:
    """Change what an API key may do. An empty list lifts that restriction."""
    restrictions = shared.restrictions_of(
        models, providers, regions, expires, rate_limit, max_price
    )
    api_keys = keys_in(directory)
    if acts_for is None:  # this needs no ledger
        key = api_keys.restrict(name, restrictions)
    else:
        key = shared.serve_customers(
            directory, lambda service: service.change_key(name, restrictions, None, {}, acts_for)
        )
    warning = key_warnings.after_change(api_keys, key, restrictions)
    fields = [("restrictions", _restrictions(key)), *shared.warning_facts(warning)]
    Report(describe_key(key) | {"warning": warning}, f"Changed {name}.", fields).print(
        as_json=as_json
    )


@app.command()
def keys(directory: Directory = DIRECTORY, as_json: JsonOption = False) -> None:
    """List the API keys."""
    api_keys = keys_in(directory)
    found = api_keys.all()
    teams = page(api_keys.database, "", None)
    name_of = _account_names(directory)
    parents = {each.tag: f"parent {each.name}" for each in found}
    rows = [
        (
            each.name,
            name_of(AccountId(bytes.fromhex(each.account))),
            parents.get(each.parent, "SPEND key" if each.spend_key else "mandate"),
            f"{format_amount(each.discount, '', 2)} %" if each.discount else "-",
            moment(each.made_at * NS_PER_S),
            moment(each.revoked_at * NS_PER_S) if each.revoked_at else "-",
            _restrictions(each),
        )
        for each in found
    ]
    Report(
        {"api_keys": [*map(describe_key, found)], "customers": [each.describe() for each in teams]},
        f"{counted(len(found), 'API key')}.",
        table=Table(
            ("name", "account", "pays by", "discount>", "created", "revoked", "restrictions"), rows
        ),
    ).print(as_json=as_json)


@app.command(cls=AmountCommand)
def limit(
    options: Options,
    name: _Name,
    amount: AmountArgument,
    zone: Annotated[
        str, typer.Option(help="The time zone of its days. Default: the current one.")
    ] = "",
    directory: Directory = DIRECTORY,
) -> None:
    """Set an API key's daily spending limit. Requires the customer's OWNER key."""
    api_keys = keys_in(directory)
    key = api_keys.get(name)
    team = get(api_keys.database, key.account)
    if team.is_managed:
        raise InvalidArgument(
            f"{name} belongs to a managed team.", advice="Use `tallystick gateway customer budget`."
        )
    if not key.spend_key:
        raise InvalidArgument(
            f"Cannot set a limit on API key {name}: it pays through a mandate, which has its own "
            "caps.",
            advice="Ask the customer for a new mandate.",
        )
    with options.session(sends=True, owner=key.account) as opened:
        unit = opened.unit_of(team.id)
        if unit is None or opened.client.principal.hex() != key.principal:
            raise InvalidArgument(
                f"Only the customer can change the limit of {name}.",
                advice="Pass its OWNER key with -k, or ask it to run `gateway authorize` "
                "with a new --daily.",
            )
        budget = shared.session_budget(opened, unit, {"daily": " ".join(amount)})
        steps = budget.get("daily")
        written = "any amount" if steps is None else opened.format_amount(steps, unit)
        receipt = shared.serve_customers(
            directory,
            lambda each: each.set_budget(team, key.member_id, budget, zone),
            opened.client.signer,
            options.profile,
        )
    data = {
        "amount": None if steps is None else str(steps),
        "receipt": None if receipt is None else receipt_data(receipt),
    }
    options.report(data, f"{name} may spend {written} a day.")


@app.command()
def discount(
    name: _Name,
    percent: Annotated[str, typer.Argument(help="Such as 20; 0 ends the discount.")],
    directory: Directory = DIRECTORY,
    as_json: JsonOption = False,
) -> None:
    """Give an API key a discount in percent, from its next call on."""
    api_keys = keys_in(directory)
    steps = read_discount(api_keys.database, Settings.load(directory), api_keys.get(name), percent)
    api_keys.set_discount(name, steps)
    Report(
        {"name": name, "discount": str(steps)},
        f"{name} has {format_amount(steps, '', 2)} % off."
        if steps
        else f"{name} pays full prices.",
    ).print(as_json=as_json)


@app.command()
def revoke(options: Options, name: _Name, directory: Directory = DIRECTORY) -> None:
    """Revoke an API key, its child keys, and the SPEND key that pays for its calls. The API keys
    stop working within a second.
    """
    removal.revoke(keys_in(directory), name)  # even if the settings or the profile are unusable

    async def work(service: Customers) -> str | None:
        return await service.revocation_warning(await service.revoke(name))

    warning = shared.serve_customers(directory, work, profile=options.profile)
    facts = shared.warning_facts(warning)
    options.report({"name": name, "warning": warning}, f"{name} is revoked.", facts)


def _restrictions(key: ApiKey) -> str:
    parts = [
        *(
            f"{x} {','.join(getattr(key, x))}"
            for x in ("models", "providers", "regions")
            if getattr(key, x)
        ),
        *([f"{key.rate_limit} calls per minute"] if key.rate_limit else []),
        *([f"at most {key.max_price}"] if key.max_price else []),
        *([f"until {moment(key.expires_at * NS_PER_S)}"] if key.expires_at else []),
        *([f"acts for the member in {key.acts_for}"] if key.acts_for else []),
    ]
    return "; ".join(parts) or "-"


def _account_names(directory: Path) -> Callable[[AccountId], str]:
    """Returns the names of accounts in the gateway's address book, or else their ids."""
    if book := key_warnings.gateways_address_book(directory):
        return book.account_name
    return lambda account: account.hex()
