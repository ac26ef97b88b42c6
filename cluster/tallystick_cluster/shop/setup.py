"""Sets up the lasting shop of `tallystick shop`. Each step can be repeated after an interruption.

The running shop needs nothing from `keys/`, which has the operator's key, the OWNER keys of the
issuer, the seller and the float, the custody seed, the CA and the nodes' key backup.
"""

import time
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from tallystick import (
    AccountId,
    Client,
    ConfigurationError,
    LimitOf,
    ReferenceUsed,
    read_key_file,
)
from tallystick.marketplace import TREASURY
from tallystick.profile import KEYS_DIRECTORY
from tallystick.texts import zone_tables
from tallystick.texts.address_book import AccountEntry, UnitEntry, load_book
from tallystick.texts.text_files import write_text
from tallystick.texts.timestamps import in_zone
from tallystick_admin import new_ledger
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_cluster.dev.directory import DECIMALS, SHOP, DevMarket
from tallystick_cluster.layout import (
    ClusterLayout,
    NodeAddress,
    free_addresses,
    ledger_plan,
    node_toml,
)
from tallystick_cluster.shop.directory import CUSTODY_SEED, Shop
from tallystick_gateway import Route, Settings
from tallystick_gateway.customers import custody
from tallystick_gateway.settings import FILE_NAME, Console, as_toml
from tallystick_gateway.setup import note_account, open_gateway
from tallystick_gateway.store.database import Database
from tallystick_gateway.top_up import open_float
from tallystick_node.admin.key_backup import KEEP_DIRECTORY, back_up_keys
from tallystick_node.config import CONFIG_FILE

_FLOAT: Final = "float"
_FLOAT_DAYS: Final = 10  # the float starts with this many daily limits
_ZONE_YEARS: Final = 20


@dataclass(frozen=True, slots=True)
class ShopPlan:
    """`daily` bounds a day's top-ups, and likewise its refunds, in minor units."""

    unit: str
    routes: Mapping[str, Route]
    listen: str
    console: Console
    daily: int


def create_ledger(shop: Shop) -> None:
    """Prepares and installs a ledger as for production, with one node that listens on loopback."""
    shop.save_state(is_ready=False)
    terms, node = GenesisParameters(), NodeAddress(1, *free_addresses(3))
    layout = ClusterLayout(shop.directory, terms.origin, (node,))
    directory = layout.node_directory(node.raft_id)
    plan = ledger_plan(layout, terms, requests={})
    new_ledger.create_ledger(shop.directory, plan, time.time_ns())[node.raft_id].install(directory)
    write_text(directory / CONFIG_FILE, node_toml(layout, node))
    back_up_keys(directory)
    shop.gather_offline_folders()
    shop.save_state(has_key_backup=True)
    layout.save()


def back_up_node_keys(place: Shop) -> None:
    """Writes the key backup only once, because the seller moves it off the machine.

    A node that is added later gets its key backup when it joins.
    """
    if not place.state.has_key_backup:
        layout = place.layout
        for node in layout.nodes:
            directory = layout.node_directory(node.raft_id)  # possibly a link to another disk
            back_up_keys(directory, place.directory / KEEP_DIRECTORY / directory.name)
        place.save_state(has_key_backup=True)


def set_up(place: DevMarket, plan: ShopPlan) -> None:
    if (place.gateway / FILE_NAME).exists() and (
        old := Settings.load(place.gateway).unit
    ) != plan.unit:
        raise ConfigurationError(
            f"An interrupted run has begun a shop in {old}.",
            advice=f"Pass --unit {old}, or another --dir.",
        )
    with place.client() as client:
        issuer, book = place.register(client, TREASURY), load_book(place.directory)
        if plan.unit not in book.units:
            unit = client.units.create(plan.unit, DECIMALS, issuer.principal).id
            book.units[plan.unit] = UnitEntry(unit, DECIMALS)
            book.save()
        _publish_zone(client, plan.console.time_zone)
        settings = _open_gateway(place, client, plan)
        if settings.top_up is None:
            owner = place.register(client, _FLOAT)
            top_up = open_float(
                client, place.gateway, owner=owner, unit=plan.unit, daily_limit=plan.daily
            )
            settings = settings.model_copy(update={"top_up": top_up})
            write_text(place.gateway / FILE_NAME, as_toml(settings))
        account = AccountId(bytes.fromhex(settings.top_up.account if settings.top_up else ""))
        with suppress(ReferenceUsed):
            funds = _FLOAT_DAYS * plan.daily
            client.units.issue(plan.unit, account, funds, idempotency_key=_FLOAT, signer=issuer)
    book = load_book(place.directory)
    book.accounts[f"{_FLOAT}.{plan.unit}"] = AccountEntry(account, plan.unit)
    note_account(book, settings)
    if not (copy := place.directory / KEYS_DIRECTORY / CUSTODY_SEED).exists():
        with closing(Database(place.gateway)) as database:
            custody.export_seed(database, copy)
    place.save_state(is_ready=True)


def _open_gateway(place: DevMarket, client: Client, plan: ShopPlan) -> Settings:
    owner, directory = place.register(client, SHOP), place.gateway
    if not (directory / FILE_NAME).exists():
        open_gateway(
            client,
            directory,
            unit=plan.unit,
            owner=owner,
            routes=plan.routes,
            listen=plan.listen,
            name=SHOP,
            commission="0",
            console=plan.console,
        )
    settings = Settings.load(directory)
    if settings.register_key is None:
        meter = LimitOf.key(read_key_file(settings.file(settings.key)).key.public_key)
        client.limits.set(meter, plan.unit, plan.daily, signer=owner)
        # With a relative profile, the directory can be moved.
        changes = {"register_key": place.add_register_key(client), "profile": Path("..")}
        write_text(directory / FILE_NAME, as_toml(settings.model_copy(update=changes)))
    return Settings.load(directory)


def _publish_zone(client: Client, name: str) -> None:
    """Lets budgets follow the console's days and months."""
    if name != "UTC" and client.zones([name]) == [None]:
        year = in_zone(time.time_ns()).year
        span = (datetime(each, 1, 1, tzinfo=UTC) for each in (year - 1, year + _ZONE_YEARS))
        client.zones.publish(name, 1, zone_tables.make(name, *span))
