"""Servers and their keys in the settings file and the database, without a ledger or a network."""

import asyncio
import socket
from contextlib import closing

import pytest

from tallystick_gateway import Route, Settings
from tallystick_gateway.problems.errors import ApiError, Conflict, DatabaseUnavailable, Rejected
from tallystick_gateway.routing.route_checks import RouteChecks
from tallystick_gateway.selling import servers
from tallystick_gateway.selling.models import is_large_change
from tallystick_gateway.selling.settings_file import editing
from tallystick_gateway.store import maintenance, server_keys
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.directory import REPLICA_MARKER
from tallystick_gateway.store.encryption import SECRET_VARIABLE
from tallystick_gateway.store.schema import SERVER_KEYS
from tallystick_gateway.upstreams import discovery

pytestmark = pytest.mark.thorough

OLD, NEW, KEY = "http://127.0.0.1:1/v1", "http://127.0.0.1:2/v1", "vendor-key"
TOP = 'unit = "USD"  # a comment\naccount = "a"\ncommission = "0"\nprice_key = "k"\n'
FIELDS = f'upstream = "{OLD}/"', "max_output = 1", 'secret_variable = "VENDOR"'
TABLE = "\n".join(FIELDS) + "\n"
LAYOUTS = {
    "tables": f"[routes.a]\n{TABLE}[[routes.a.upstreams]]\n{TABLE}",
    "scattered": f"[routes.a]\n{TABLE}[console]\n[routes.b]\n{TABLE}",
    "inline routes": f"[routes]\na = {{ {', '.join(FIELDS)} }}\n",
    "all inline": f"routes = {{ a = {{ {', '.join(FIELDS)} }} }}\n",
}


class FakeNetwork:
    """Resolves every host to `address`, and notes connections instead of opening them."""

    def __init__(self):
        self.address, self.connections = "127.0.0.1", []

    def getaddrinfo(self, _host, port, *_):
        family = socket.AF_INET6 if ":" in self.address else socket.AF_INET
        address = (self.address, port, 0, 0) if ":" in self.address else (self.address, port)
        return [(family, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", address)]

    def connect(self, address):
        self.connections.append(address)
        raise ConnectionRefusedError


@pytest.fixture(autouse=True)
def network(monkeypatch):
    fake = FakeNetwork()
    monkeypatch.setattr(socket, "getaddrinfo", fake.getaddrinfo)
    monkeypatch.setattr(socket.socket, "connect", fake.connect)
    monkeypatch.setattr(asyncio.events, "new_event_loop", asyncio.SelectorEventLoop)  # uses both
    monkeypatch.setenv("no_proxy", "*")
    return fake


@pytest.fixture
def database(tmp_path):
    (tmp_path / "gateway.toml").write_text(TOP + LAYOUTS["tables"])
    with closing(Database(tmp_path)) as opened:
        yield opened


def test_link_local_addresses_are_refused_in_any_spelling(database, network):
    for address in ("169.254.0.1", "fe80::1", "::ffff:169.254.0.1", "64:ff9b::a9fe:1"):
        network.address = address
        for host in ("vendor.invalid", f"[{address}]" if ":" in address else address):
            with pytest.raises(Rejected, match="link-local"):
                servers.add(database, f"http://{host}/v1", KEY)
            with pytest.raises(Rejected, match="link-local"):
                servers.change(database, OLD, f"http://{host}/v1", KEY)
    assert (server_keys.read(database), network.connections) == ({}, [])


def test_a_host_that_later_becomes_link_local_is_not_called(database, network):
    address = servers.change(database, OLD, "http://vendor.invalid/v1", KEY)
    settings, checks = Settings.load(database.directory), RouteChecks(None, None)
    checks.server_keys = server_keys.read(database)
    in_worker = asyncio.run(checks.run(settings, {})).running["a"]
    in_console = servers.authorize(database, servers.get(database, address).base_route)
    for resolved in ("127.0.0.1", "169.254.0.1"):
        network.address = resolved
        for route in (in_worker, *in_worker.upstreams, in_console):
            with pytest.raises(ApiError, match="unreachable"):
                asyncio.run(discovery.sample(route, "a"))
        assert network.connections == [("127.0.0.1", 80)] * 3


def test_invalid_addresses_and_keys_are_refused(database):
    for address in (
        "",
        "file:///a",
        "$HOME",
        "http://a@b",
        f"{NEW}?",
        "http://a:99999",
        "http://[1]",
    ):
        with pytest.raises(Rejected, match="Invalid address"):
            servers.add(database, address, "")
    for key in ("Bearer a", "a\r\nHost:b", "密钥"):
        with pytest.raises(Rejected, match="Invalid API key"):
            servers.add(database, NEW, key)
    with pytest.raises(Conflict, match="already has"):
        servers.add(database, f"{OLD}/chat/completions", "")


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_new_address_drops_every_key_and_keeps_the_files_comments(database, layout):
    file = database.directory / "gateway.toml"
    file.write_text(TOP + LAYOUTS[layout])
    with editing(database) as edit:
        server_keys.save(edit.change, OLD, KEY)
        edit.add('a."b"\\模型', Route(upstream=OLD, max_output=0, prices={"input": "1"}))
    servers.change(database, OLD, NEW, "")
    settings = Settings.load(database.directory)
    assert {(x.upstream, x.secret_variable) for _, x in settings.upstreams} == {(NEW, "")}
    assert settings.routes['a."b"\\模型'].prices == {"input": "1"}
    assert server_keys.read(database) == {NEW: ""}
    assert file.read_text().startswith(TOP)


def test_a_key_is_encrypted_for_its_address_and_survives_a_new_secret(database, monkeypatch):
    servers.change(database, OLD, OLD, KEY)
    assert not servers.get(database, OLD).secret_variable
    monkeypatch.setenv(SECRET_VARIABLE, "n" * 32)
    maintenance.rotate_secret(database)
    assert server_keys.read(database) == {OLD: KEY}
    assert not any(KEY.encode() in each.read_bytes() for each in database.directory.iterdir())
    with database.connect() as connection:
        connection.execute(SERVER_KEYS.update().values(name=NEW))
    assert server_keys.read(database) == {}


def test_the_file_and_the_database_change_together_or_not_at_all(database):
    def fail():
        raise DatabaseUnavailable("The disk is full.")

    def pause_without_commit():
        with editing(database) as edit:
            edit.table("a")["paused"] = True
            edit.change.before_commit.append(fail)

    before = Settings.load(database.directory)
    with pytest.raises(DatabaseUnavailable):
        pause_without_commit()
    (database.directory / REPLICA_MARKER).touch()
    with pytest.raises(Conflict, match="first gateway"):
        servers.change(database, OLD, NEW, KEY)
    assert (Settings.load(database.directory), server_keys.read(database)) == (before, {})


@pytest.mark.parametrize(
    ("changes", "is_large"),
    [
        ({"input": "2", "output": "2"}, False),
        ({"input": "2.01"}, True),
        ({"output": "1.99"}, True),
        ({"input": "free"}, True),
        ({"cache_read": "0.1"}, False),
        ({"cache_read": "10"}, True),
    ],
)
def test_large_price_changes(changes, is_large):
    old = {"input": "1", "output": "4"}
    assert is_large_change(old, old | changes) == is_large


def test_another_providers_server_is_left_alone(database):
    own = (
        f'[routes.a]\n{TABLE}region = "eu"\nrecount_tolerance = 9\n[[routes.a.upstreams]]\n{TABLE}'
    )
    theirs = f'[[routes.a.upstreams]]\nupstream = "{OLD}"\nprovider = "lab"\n'
    (database.directory / "gateway.toml").write_text(TOP + own + theirs)
    assert servers.get(database, OLD).base_route.region == "eu"
    servers.change(database, OLD, NEW, KEY)
    with editing(database) as edit:
        edit.remove_own_servers("a")
    checks = RouteChecks(None, None)
    checks.server_keys = {OLD: KEY}
    route = asyncio.run(checks.run(Settings.load(database.directory), {})).running["a"]
    assert route.upstream == ""
    assert [(x.upstream, x.secret, x.recount_tolerance) for x in route.upstreams] == [(OLD, "", 9)]
