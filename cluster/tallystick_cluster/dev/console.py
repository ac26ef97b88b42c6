"""The console of `tallystick dev`: its settings, its float, the auditor's key and the logins."""

from contextlib import closing
from typing import Final

import tomlkit

from tallystick import (
    AccountId,
    Client,
    KeyFile,
    LimitOf,
    Scope,
    SigningKey,
    read_key_file,
    write_key_file,
)
from tallystick.environment import MACHINE
from tallystick.marketplace import TREASURY
from tallystick.texts.address_book import AccountEntry, load_book
from tallystick.texts.text_files import read_text, write_text
from tallystick_cluster.dev.directory import SHOP, UNIT, USD, DevMarket
from tallystick_cluster.layout import ClusterLayout
from tallystick_gateway import Settings
from tallystick_gateway.api_keys import hash_of
from tallystick_gateway.customers.logins import origin_of, staff_login
from tallystick_gateway.settings import FILE_NAME, Console, TopUp
from tallystick_gateway.store.codes import RedemptionCodes
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.logins import CONSOLE_PATH, Login, Logins, Role
from tallystick_gateway.top_up import new_batch_id, open_float

# No provider's name has a dot.
AUDIT_KEY: Final = "operator.audit"
_FLOAT: Final = f"{SHOP}.float"
CODE_USD: Final = 10
_FLOAT_FUNDS: Final = 10_000 * USD
_DAILY_LIMIT: Final = 1_000 * USD  # of top-ups, and of the shop's refunds
_LINK_LIFE_S: Final = 12 * 3_600


def set_up(place: DevMarket, client: Client, settings: Settings) -> Settings:
    """Adds what is missing for the console, and returns the settings with it.

    `gateway.toml` gets them too, with this start's address, for `tallystick console link`.
    """
    path = place.gateway / FILE_NAME
    file = tomlkit.parse(read_text(path))
    file["listen"] = settings.listen
    if settings.console is None:
        settings = settings.model_copy(update={"console": Console()})
        file["console"] = {}
    if settings.top_up is None:
        meter = LimitOf.key(read_key_file(settings.file(settings.key)).key.public_key)
        client.limits.set(meter, UNIT, _DAILY_LIMIT, signer=place.owner(SHOP))
        top_up = _open_float(place, client)
        settings = settings.model_copy(update={"top_up": top_up})
        file["top_up"] = {"account": top_up.account}
    write_text(path, tomlkit.dumps(file))
    if not place.key_file(AUDIT_KEY).exists():
        key = SigningKey(MACHINE.random_bytes(32))
        client.keys.add(key, Scope.AUDIT)
        write_key_file(place.key_file(AUDIT_KEY), KeyFile(key, client.principal, AUDIT_KEY))
    return settings


def with_options(settings: Settings, options: Console, place: DevMarket) -> Settings:
    """Returns the settings with the nodes' current addresses, and with those of the console's
    fields that were passed to `options`.
    """
    nodes = ClusterLayout.open(place.directory).nodes
    changes = {"node_metrics": tuple(each.metrics for each in nodes)}
    changes |= options.model_dump(exclude_unset=True)
    return settings.model_copy(
        update={"console": (settings.console or options).model_copy(update=changes)}
    )


def _open_float(place: DevMarket, client: Client) -> TopUp:
    owner = place.register(client, _FLOAT)
    top_up = open_float(client, place.gateway, owner=owner, unit=UNIT, daily_limit=_DAILY_LIMIT)
    account, book = AccountId(bytes.fromhex(top_up.account)), load_book(place.directory)
    client.units.issue(UNIT, account, _FLOAT_FUNDS, signer=place.owner(TREASURY))
    book.accounts[f"{_FLOAT}.{UNIT}"] = AccountEntry(account, UNIT)
    book.save(replace=True)  # an interrupted start may have left the name
    return top_up


def create_logins(
    place: DevMarket, settings: Settings, provider: str
) -> tuple[str, dict[str, str], str]:
    """Returns the console's URL, a new login link for each role, and a new redemption code."""
    origin = origin_of(settings)
    with closing(Database(place.gateway)) as database:
        logins = (
            Login(Role.CUSTOMER, hash_of(place.api_key)),
            Login(Role.SELLER),
            staff_login(database, settings, Role.PROVIDER, provider),
            Login(Role.OPERATOR),
        )
        links = {
            x.role.value: Logins(database).create_link(origin, x, _LINK_LIFE_S) for x in logins
        }
        (code,) = RedemptionCodes(database).create(
            CODE_USD * USD, 1, 0, "tallystick dev", new_batch_id()
        )
    return f"{origin}{CONSOLE_PATH}/", links, code
