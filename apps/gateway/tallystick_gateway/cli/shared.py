"""Options and helpers that several gateway commands use."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final, Self, TypeVar

import typer
from pydantic import Field

from tallystick import (
    AccessDenied,
    AccountId,
    AsyncClient,
    ConfigurationError,
    InvalidArgument,
    KeyRow,
    LimitTarget,
    PrincipalId,
    Scope,
    Signer,
    SigningKey,
    UnitId,
)
from tallystick.texts.address_book import AccountEntry, AddressBook, require_name
from tallystick.texts.settings_files import Section, validate_settings
from tallystick.texts.text_files import read_json
from tallystick.texts.timestamps import parse_instant
from tallystick_cli.support.options import Options
from tallystick_cli.support.session import Session
from tallystick_gateway.api_keys import ApiKeys, Restrictions
from tallystick_gateway.billing.payer import UNLIMITED, Payer
from tallystick_gateway.customers.budgets import Budget, parse_budget
from tallystick_gateway.customers.managed import Customers
from tallystick_gateway.hub import providers as hub_providers
from tallystick_gateway.hub.acceptance import require_party
from tallystick_gateway.price_lists import read_prices
from tallystick_gateway.settings import FILE_NAME, Route, Settings
from tallystick_gateway.settings.price_bands import short_band_warnings
from tallystick_gateway.store.customers import Customer, get
from tallystick_gateway.store.providers import Id
from tallystick_ledger.ids import NS_PER_S

_T = TypeVar("_T")
DIRECTORY: Final = Path("gateway")
KEEP_IT: Final = "Keep it: it is not stored, and not shown again."

Directory = Annotated[Path, typer.Option("--dir", help="The gateway's directory.")]
Unit = Annotated[str, typer.Option(help="The unit to sell in, by its symbol or ID.")]
Model = Annotated[str, typer.Option(help="The model's name for clients.")]
PriceList = Annotated[
    Path | None,
    typer.Option("--prices", help="Sell all models of this price list, such as prices.csv."),
]
Price = Annotated[
    str, typer.Option(help="Per million tokens: input=0.15,output=0.60. Default: your rate card.")
]
MaxOutput = Annotated[int, typer.Option(help="Most output tokens of a response; 0 for embeddings.")]
Models = Annotated[str | None, typer.Option(help="The models that it may call, with commas.")]
Providers = Annotated[
    str | None, typer.Option(help="The providers that may serve it, with commas.")
]
Regions = Annotated[str | None, typer.Option(help="The regions that may serve it, with commas.")]
Expires = Annotated[str | None, typer.Option(help="When it stops working: 2030-01-31, or never.")]
RateLimit = Annotated[int | None, typer.Option(help="Its calls per minute; 0 for no limit.")]
MaxPrice = Annotated[
    str | None, typer.Option(help="Its price ceiling per million tokens: input=2,output=8.")
]
SpendKey = Annotated[Path | None, typer.Option(help="The file that `gateway authorize` wrote.")]
Daily = Annotated[str | None, typer.Option(help="The most per day, such as '5 USD', or none.")]
Monthly = Annotated[str | None, typer.Option(help="The most per month, or none.")]
Total = Annotated[str | None, typer.Option(help="The most in total, or none.")]
DisplayName = Annotated[str | None, typer.Option(help="Its name on pages, in any script.")]
Contact = Annotated[str | None, typer.Option(help="How to reach it, such as an e-mail address.")]
CustomerWork = Callable[[Customers, Customer], Awaitable[_T]]


class SpendKeyFile(Section):
    """The seed of a limited SPEND key that a party gives a gateway, and the account that pays."""

    principal: Id
    account: Id
    spend_key: str = Field(pattern="^[0-9a-f]{64}$", repr=False)
    team_key: str = Field(default="", pattern="^([0-9a-f]{64})?$")

    @classmethod
    def load(cls, path: Path) -> Self:
        content = read_json(path)
        if not isinstance(content, dict) or "spend_key" not in content:
            raise ConfigurationError(f"{path} is not a file from `tallystick gateway authorize`.")
        return validate_settings(cls, content, str(path))

    @property
    def signer(self) -> Signer:
        key = SigningKey(bytes.fromhex(self.spend_key))
        return Signer(key, PrincipalId(bytes.fromhex(self.principal)))

    def require_account(self, principal: str, account: str) -> None:
        """Refuses a file in which this principal has chosen another of its accounts to pay.

        The ledger would not notice, because a SPEND key can pay from all of them. This method does
        not check a file of another principal.
        """
        if self.principal == principal and self.account != account:
            raise InvalidArgument(
                f"That file authorizes the account {self.account}, but the customer pays from "
                f"{account}.",
                advice=f"Ask its owner to run `tallystick gateway authorize --account {account}`.",
            )

    def check(self, opened: Session, settings: Settings) -> Payer:
        """Returns the payer. Raises ConfigurationError if the ledger contradicts the file."""
        client, signer, unit = opened.client, self.signer, opened.book.unit(settings.unit)
        account = AccountId(bytes.fromhex(self.account))
        try:
            (key,) = client.rows.get(KeyRow, [signer.public_key], signer=signer)
        except AccessDenied:
            key = None
        if key is None or (key.scope, key.principal) != (Scope.SPEND, signer.principal):
            problem = "is not a valid SPEND key"
        elif not (row := client.accounts.get(account, signer=signer)) or row.unit != unit:
            problem = f"has no such account in {settings.unit}"
        elif all(
            (x.target, x.unit) != (LimitTarget.KEY, unit) or x.amount >= UNLIMITED
            for x in client.limits.of_key(signer=signer)
        ):
            problem = "has no spending limit"
        else:
            return Payer(account, signer.principal, signer)
        raise ConfigurationError(
            f"The key in that file {problem}.",
            advice="Ask its owner to run `tallystick gateway authorize` again.",
        )


def note_party(
    book: AddressBook, name: str, principal: PrincipalId, label: str, account: AccountId, unit: str
) -> None:
    """Names a party and its account in the address book."""
    require_party(book, require_name(name), principal)
    book.principals[name] = principal
    if book.account_name(account) == account.hex():
        book.accounts.setdefault(require_name(label), AccountEntry(account, unit))
    book.save()


def as_gateway(options: Options, settings: Settings) -> Options:
    """Returns options that select the gateway's own profile and key."""
    key = settings.file(settings.key).resolve()
    return replace(options, profile=options.profile or settings.profile, key=key)


def as_registrar(options: Options, settings: Settings) -> Options:
    """Returns options whose default key is the gateway's `register_key`, if it has one."""
    key = settings.register_key and settings.file(settings.register_key).resolve()
    return replace(options, key=options.key or key)


def new_file(path: Path) -> Path:
    if path.exists() or not path.parent.is_dir():
        problem = "already exists" if path.exists() else "is in a folder that does not exist"
        raise ConfigurationError(f"{path} {problem}.", advice="Pass a different path with --out.")
    return path


def with_unit(*words: str) -> str:
    """Refuses a bare number, as the ledger's commands do."""
    if re.fullmatch(r"[\d\s.,]*", text := " ".join(words)):
        raise InvalidArgument(f"Invalid amount: {text!r}. Add its unit, as in 12.50 USD.")
    return text


def restrictions_of(
    models: str | None,
    providers: str | None,
    regions: str | None,
    expires: str | None,
    rate_limit: int | None,
    max_price: str | None = None,
) -> Restrictions:
    """Returns the restrictions that were passed as options."""
    lists = {"models": models, "providers": providers, "regions": regions}
    given: dict[str, object] = {
        name: [each.strip() for each in text.split(",")] if text else []
        for name, text in lists.items()
        if text is not None
    }
    if expires is not None:
        given["expires_at"] = (
            0 if expires == "never" else max(1, parse_instant(expires) // NS_PER_S)
        )
    if rate_limit is not None:
        given["rate_limit"] = rate_limit
    if max_price is not None:
        given["max_price"] = max_price
    return validate_settings(Restrictions, given, "The options")


def budget_of(daily: str | None, monthly: str | None, total: str | None) -> dict[str, str]:
    given = {"daily": daily, "monthly": monthly, "total": total}
    return {name: with_unit(text) for name, text in given.items() if text}


def session_budget(opened: Session, unit: UnitId | None, given: Mapping[str, str | None]) -> Budget:
    def read(text: str, _period: str) -> int:
        return opened.parse_in_unit(text.split(), unit, "The gateway sells in").steps

    return parse_budget({period: text for period, text in given.items() if text}, read)


def warning_facts(warning: str | None) -> list[tuple[str, str]]:
    return [("warning", warning)] if warning else []


def uncovered_warning(names: Sequence[str]) -> list[tuple[str, str]]:
    """Returns the line of a report that names the API keys outside a customer's limit."""
    text = (
        f"The limit does not cover these API keys: {', '.join(names)}. Setting the limit covers "
        "all keys, except those that pay under a mandate or whose SPEND key has another parent."
    )
    return [("warning", text)] if names else []


def routes_of(
    upstream: str, model: str, price: str, price_list: Path | None, unit: str, max_output: int
) -> dict[str, Route]:
    """Returns the routes that were passed as options."""
    if bool(model) == bool(price_list) or (price and price_list):
        raise InvalidArgument("Pass either --model, optionally with --price, or --prices.")
    prices: dict[str, dict[str, str] | None] = {model: None}
    if price_list:
        prices = {**read_prices(price_list, unit)}
    elif price:
        pairs = [each.partition("=") for each in price.split(",")]
        if not all(meter.strip() for meter, _, _ in pairs):
            raise InvalidArgument(
                f"Missing meter in --price {price!r}.",
                advice="Write input=0.15,output=0.60, with a comma only between two meters.",
            )
        prices = {model: {meter.strip(): text.strip() for meter, _, text in pairs}}
    routes = {}
    for each, priced in prices.items():
        most = max_output if priced is None or "output" in priced else 0  # an embedding model
        said = {"upstream": upstream, "max_output": most, "prices": priced}
        routes[each] = validate_settings(Route, said, "The options")
        if doubts := short_band_warnings(each, priced or ()):
            raise InvalidArgument(
                doubts[0], advice="If you mean so few tokens, add the band in gateway.toml."
            )
    return routes


def keys_in(directory: Path) -> ApiKeys:
    if not (directory / FILE_NAME).is_file():
        raise ConfigurationError(
            f"No gateway found in {directory}.",
            advice="Pass its directory with --dir, or create a gateway with `tallystick gateway "
            "init`.",
        )
    return ApiKeys(directory)


def serve_providers(
    directory: Path, work: Callable[[hub_providers.Providers], Awaitable[_T]]
) -> _T:
    return serve_customers(
        directory, lambda x: work(hub_providers.Providers(x.client, x.database, x.settings))
    )


def serve_customers(
    directory: Path,
    work: Callable[[Customers], Awaitable[_T]],
    owner: Signer | None = None,
    profile: Path | None = None,
) -> _T:
    """Runs `work` on a gateway's customers, with its key and, by default, its profile."""
    keys = keys_in(directory)
    settings = Settings.load(directory)

    async def run() -> _T:
        key = settings.file(settings.key)
        async with AsyncClient.from_profile(profile or settings.profile, key=key) as client:
            return await work(Customers(client, keys, settings, owner))

    return asyncio.run(run())


def serve_customer(options: Options, directory: Path, name: str, work: CustomerWork[_T]) -> _T:
    """Does something to a customer. For an unmanaged one, -k passes its OWNER key."""
    customer, owner = get(keys_in(directory).database, name), None
    if options.key and not customer.is_managed:
        with options.session(sends=True) as opened:
            owner = opened.client.signer
    return serve_customers(directory, lambda each: work(each, customer), owner)


def public_prices_notice(settings: Settings, separator: str = "\n\n") -> str:
    """Says who can read a gateway's prices, after `separator`. Returns "" if it publishes none."""
    if not (settings.publish_prices and settings.quoted_names):
        return ""
    return (
        f"{separator}The prices are published as rate cards, which everybody on the ledger can "
        f"read. To turn that off, set publish_prices = false in {settings.directory / FILE_NAME}."
    )
