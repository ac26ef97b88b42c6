"""Creates gateways, API keys, and the SPEND keys that pay for each API key's calls.

    settings = open_gateway(client, "gateway", unit="USD", owner=shop, routes={"m-small": route})
    secret = issue_api_key(client, "gateway", "acme", "acme.usd", owner=acme, daily_limit=5_000)

Each gateway gets its own account and keys. It never gets the OWNER keys that sign these steps.
"""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from tallystick import (
    AccountId,
    Client,
    MandateId,
    PrincipalId,
    Scope,
    Signer,
    new_key_file,
    write_key_file,
)
from tallystick.base.blocking_calls import blocking
from tallystick.environment import MACHINE
from tallystick.resources.cards import WITHDRAWAL_NAMES
from tallystick.texts.address_book import AccountEntry
from tallystick.texts.address_book import AddressBook as Book
from tallystick.texts.text_files import write_text
from tallystick_gateway.api_keys import ApiKeys, Restrictions
from tallystick_gateway.billing.pricing import card_marker
from tallystick_gateway.customers import enrolment
from tallystick_gateway.customers.rules import NewMember
from tallystick_gateway.hub.joining import publish_fee_card
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.settings import FILE_NAME, Console, Route, Settings, as_toml
from tallystick_gateway.store.directory import lock_directory

METER_KEY: Final = "meter.key"
PRICE_KEY: Final = "price.key"
_SEED_BYTES: Final = 32
_MAX_SYMBOL: Final = 16  # anything longer is an ID
_PRIVATE: Final = 0o700


def open_gateway(
    client: Client,
    directory: Path | str,
    *,
    unit: str,
    owner: Signer,
    routes: Mapping[str, Route],
    profile: Path | None = None,
    listen: str = "127.0.0.1:8080",
    metrics: str | None = None,
    name: str = "default",
    commission: str | None = None,
    console: Console | None = None,
) -> Settings:
    """Creates the directory of a new gateway, with its account, its keys and `gateway.toml`.

    When it runs, the gateway publishes the routes' prices as rate cards, which everybody on the
    ledger can read. See the setting `publish_prices`.

    Args:
        client: A client of the ledger.
        directory: Created if necessary. Each gateway needs its own.
        unit: What it sells in, as in the address book, or its ID.
        owner: The provider, with its OWNER key.
        routes: What it sells, by the names that clients use.
        profile: The ledger's profile; None for the default locations.
        listen: The address for clients.
        metrics: The address for Prometheus; None for no metrics.
        name: The provider's name in responses.
        commission: What other providers must pay to join, in percent. A hub that sets it needs no
            routes of its own.
        console: The web console; None for no console.

    Raises:
        ConfigurationError: There is a gateway already, or a setting is wrong.
        TallystickError: The ledger refused a step. It is safe to call this again.
    """
    home = Path(directory)
    if (home / FILE_NAME).exists():
        raise ConfigurationError(
            f"A gateway already exists in {home}.",
            advice="Edit its gateway.toml, or choose another --dir.",
        )
    home.mkdir(mode=_PRIVATE, parents=True, exist_ok=True)
    row = client.units.get(unit, signer=owner) if len(unit) > _MAX_SYMBOL else None
    if row is not None:
        client.units.load(row.unit, signer=owner)
        unit = row.symbol
    is_priced = commission is not None or any(  # a hub may add models of its own later
        x.prices is not None for route in routes.values() for x in (route, *route.upstreams)
    )
    scopes = {METER_KEY: Scope.METER, **({PRICE_KEY: Scope.PRICE} if is_priced else {})}
    for file, scope in scopes.items():
        made = new_key_file(MACHINE.random_bytes(_SEED_BYTES), home.name, owner.principal)
        client.keys.add(made.key, scope, signer=owner)
        write_key_file(home / file, made, replace=True)
    settings = Settings(
        directory=home,
        unit=unit,
        account=client.accounts.open(unit, signer=owner).id.hex(),
        profile=None if profile is None else profile.resolve(),
        price_key=Path(PRICE_KEY) if is_priced else None,
        listen=listen,
        metrics=metrics,
        routes=dict(routes),
        name=name,
        commission=commission,
        console=console,
        publish_prices=True,
    )
    publish_fee_card(client, unit, commission or "0", owner=owner)
    register_names(client, settings, owner)
    os.close(lock_directory(home, was_moved=True))  # from now on, a copy is detected
    write_text(home / FILE_NAME, as_toml(settings))
    return settings


def note_account(book: Book, settings: Settings) -> None:
    """Adds a gateway's account to an address book, as `DIRECTORY.UNIT`, for bills and statements.

    Raises:
        InvalidArgument: The name belongs to another account.
    """
    name = f"{settings.directory.name}.{settings.unit}"
    book.accounts[name] = AccountEntry(AccountId(bytes.fromhex(settings.account)), settings.unit)
    book.save()


def register_names(
    client: Client, settings: Settings, owner: Signer, *, of: Sequence[PrincipalId] = ()
) -> None:
    """Registers the model and meter names that the gateway needs in order to sign quotes and to
    publish and withdraw rate cards with the given settings.

    Call it again with the provider's OWNER key after a route with prices was added, unless the
    gateway has a `register_key`. Names that the principals in `of` have registered are skipped.
    """
    if settings.quoted_names:
        names = settings.quoted_names
        if settings.publish_prices is not None:
            names += WITHDRAWAL_NAMES
            if row := client.accounts.get(settings.account, signer=owner):
                names.append(card_marker(row.account))
        client.names.ensure(names, of=of, signer=owner)


def issue_api_key(
    client: Client,
    directory: Path | str,
    name: str,
    account: AccountId | str,
    *,
    owner: Signer,
    daily_limit: int | None = None,
    zone: str = "UTC",
    restrictions: Restrictions | None = None,
) -> str:
    """Creates an API key with its own SPEND key, and returns the secret, which is not stored.

    Args:
        client: A client of the ledger.
        directory: The gateway's.
        name: The API key's name.
        account: The customer's account, which pays.
        owner: The customer, with its OWNER key.
        daily_limit: The most that it spends in a day, in minor units.
        zone: The time zone of those days, if an operator has published it.
        restrictions: Its models, providers, regions, expiry and rate limit.

    Raises:
        LookupError: The customer has no such account.
        ConfigurationError: The name is taken.
        TallystickError: The ledger refused a step. It is safe to call this again.
    """
    keys = ApiKeys(Path(directory))
    budget = {} if daily_limit is None else {"daily": daily_limit}
    new = NewMember("", budget, name, restrictions=restrictions or Restrictions())
    zone = "UTC" if daily_limit is None else zone
    return blocking(enrolment.add_to_account)(client, keys, account, owner, new, zone)


def issue_mandated_key(
    client: Client,
    directory: Path | str,
    name: str,
    mandate: MandateId,
    *,
    customer: PrincipalId,
    provider: Signer,
    more_mandates: Sequence[MandateId] = (),
    restrictions: Restrictions | None = None,
) -> str:
    """Creates an API key that spends under a mandate, and returns its secret.

    The gateway then needs no key of its customer.

    Args:
        client: A client of the ledger.
        directory: The gateway's.
        name: The API key's name.
        mandate: What the customer has given the provider.
        customer: Who gave it.
        provider: The provider, with any key.
        more_mandates: Mandates from the same account to a hub's other providers. The key reaches
            only providers that it has a mandate for.
        restrictions: Its models, providers, regions, expiry and rate limit.

    Raises:
        LookupError: No provider has such a mandate.
        InvalidArgument: The mandates are from an account that the address book or the gateway
            knows as another principal's, are from different accounts, or two are to one provider.
        ConfigurationError: The name is taken.
    """
    keys = ApiKeys(Path(directory))
    wanted = {mandate, *more_mandates}
    add = blocking(enrolment.add_mandated)
    return add(client, keys, name, wanted, customer, provider, restrictions)
