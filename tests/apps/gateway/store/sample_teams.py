"""A database with customers and providers, whose clock stands still. It needs no ledger.

| customer | API keys |
|---|---|
| acme, managed | acme (the main key), ben, and ann with her child `laptop` and her `copy` |
| rival | rival (the main key) and eve |
| solo | solo, whose member has no identity |

The provider `lab` has joined, and `gone` was removed.
"""

import sqlite3
from contextlib import closing, contextmanager
from functools import cache

import pytest
from tests.apps.gateway.prepared_database import copy_empty_database
from tests.apps.gateway.store.samples import ROUTE

from tallystick import SigningKey
from tallystick_gateway import ApiKeys, Settings, limits
from tallystick_gateway.api_keys import PREFIX, hash_of
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.store import audit_log, customers, key_changes, members
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.key_rows import StoredKey
from tallystick_gateway.store.providers import ProviderFile, ProviderStore

NOW_S = 1_800_000_000
NAMES = ("acme", "ann", "ben", "rival", "eve", "solo", "laptop", "copy")
_TEAMS = {
    "acme": {"acme": "*", "ann": "ann@x.org", "ben": "ben"},
    "rival": {"rival": "*", "eve": "eve@x.org"},
    "solo": {"solo": ""},
}


def id_of(name: str) -> str:
    """Returns a key's tag, a member's ID, or the account of a customer or a provider."""
    return hash_of(name)[:32]


def provider_file(name: str) -> ProviderFile:
    ids = {"account": id_of(name), "principal": id_of(f"{name}'s owner")}
    return ProviderFile(name=name, meter_key=hash_of(name), routes={f"of-{name}": ROUTE}, **ids)


def settings_of(keys, **more) -> Settings:
    given = {"directory": keys.database.directory, "unit": "USD", "account": id_of("hub")}
    return Settings(**given | {"name": "hub", "price_key": "k", "routes": {"m": ROUTE}} | more)


def set_time(keys, after_s: int) -> None:
    keys.database.now_ns = lambda: (NOW_S + after_s) * 10**9


def ended(keys) -> set[str]:
    """Returns the keys whose first secret, `PREFIX + name`, no longer works."""
    return {name for name in NAMES if keys.payer(PREFIX + name) is None}


def last_entry(keys) -> audit_log.Entry:
    return audit_log.page(keys.database, 1)[0]


async def name_or_error(request) -> str:
    try:
        return (await request).name
    except ApiError as error:
        return error.code


@contextmanager
def undone(keys):
    """Restores the database after the block."""
    with (
        closing(sqlite3.connect(keys.database.directory / "gateway.db")) as live,
        closing(sqlite3.connect(":memory:")) as backup,
    ):
        live.backup(backup)
        yield
        backup.backup(live)


@pytest.fixture
def keys(tmp_path_factory):
    shared = _open(tmp_path_factory.getbasetemp() / "sample-teams")
    set_time(shared, 0)
    with undone(shared):
        yield shared


@pytest.fixture
def database(keys, monkeypatch):
    monkeypatch.setattr(limits, "DATABASE_TIMEOUT_S", 100)
    with closing(AsyncDatabase(keys.database, is_shared=False)) as opened:
        yield opened


@cache  # a new `Database` would compile each statement again
def _open(directory) -> ApiKeys:
    directory.mkdir()
    copy_empty_database(directory)
    keys = ApiKeys(directory)
    set_time(keys, 0)
    keys.database.bind(id_of("hub"))
    with keys.database.change() as change:
        rows = []
        for team, identities in _TEAMS.items():
            ids = id_of(team), id_of(f"{team}'s owner")
            customers.create(change, customers.Customer(*ids, team, is_managed=team == "acme"), 1)
            for name, identity in identities.items():
                member = members.Member(id_of(name), *ids, identity, joined_at=1)
                members.save(change, [member.with_spend_key(SigningKey(id_of(name).encode()))])
                rows.append(_key(name, team, name, is_lead=identity == "*"))
        rows += [_key("laptop", "acme", "ann", parent=id_of("ann")), _key("copy", "acme", "ann")]
        key_changes.insert(change, rows)
    for name in ("gone", "lab"):
        ProviderStore(keys.database).add(provider_file(name), {"prices": {}, "networks": {}})
    ProviderStore(keys.database).remove("gone")
    return keys


def _key(name, team, member, **more) -> StoredKey:
    hashed = hash_of(PREFIX + name)
    return StoredKey(name, id_of(team), id_of(member), hashed, tag=id_of(name), **more)
