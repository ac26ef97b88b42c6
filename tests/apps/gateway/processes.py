"""Helpers that run gateways as separate processes against real nodes."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.earlier_clock import earlier_clock

from tallystick import Client, PrincipalId, Signer, SigningKey
from tallystick.texts.address_book import AccountEntry, UnitEntry, load_book
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_cluster.commands.cluster import make_cluster
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import start_all, stop_nodes
from tallystick_gateway import Route, issue_api_key, open_gateway
from tallystick_gateway.hub.joining import publish_fee_card
from tallystick_ledger.rules import NEWEST

TALLYSTICK = str(Path(sys.executable).with_name("tallystick"))
SHOP, ACME = SigningKey(b"\x61" * 32), SigningKey(b"\x62" * 32)
MONEY = 10**9
# For tests that compare each charge with a server's log, in which a test call could come any time.
_WITHOUT_TEST_CALLS = (
    "from tallystick_gateway import limits; limits.TEST_AFTER_S = 1e9; "
    "from tallystick.cli import main; main()"
)


@contextmanager
def ledger(directory: Path, nodes: int, rules_version: int = NEWEST) -> Iterator[ClusterLayout]:
    """A ledger on which acme has 1 USD."""
    layout = make_cluster(directory, nodes, GenesisParameters(rules_version=rules_version))
    try:
        start_all(layout, 60)
        add_parties(directory)
        yield layout
    finally:
        stop_nodes(layout)


def add_parties(directory: Path) -> None:
    """Registers the shop and acme on a running ledger, and gives acme 1 USD."""
    with Client.from_profile(directory) as client:
        shop, acme = (Signer(key, client.principals.register(key).id) for key in (SHOP, ACME))
        unit = client.units.create("USD", exponent=9, issuer=shop.principal).id
        account = client.accounts.open(unit, signer=acme).id
        client.units.issue(unit, account, MONEY, signer=shop)
    book = load_book(directory)
    book.units["USD"] = UnitEntry(unit, 9)
    book.accounts["acme.usd"] = AccountEntry(account, "USD")
    book.principals |= {"shop": shop.principal, "acme": acme.principal}
    book.save()


@contextmanager
def hub_ledger(directory: Path, nodes: int, commission: str) -> Iterator[ClusterLayout]:
    """Like `ledger`, with the shop's fee card for this commission already in effect."""
    with ExitStack() as stack:
        with earlier_clock():
            layout = stack.enter_context(ledger(directory, nodes))
            with Client.from_profile(directory) as client:
                shop = Signer(SHOP, whose(directory, "shop"))
                publish_fee_card(client, "USD", commission, owner=shop)
        yield layout


def whose(home: Path, name: str) -> PrincipalId:
    return load_book(home).principals[name]


def sell(home: Path, upstream: str, name: str = "gateway") -> str:
    """Creates a gateway and returns an API key for acme."""
    priced = {"upstream": upstream, "max_output": 200, "running_usage": True}
    route = Route.model_validate(priced | {"prices": {"input": "1", "output": "2"}})
    with Client.from_profile(home) as client:
        shop, acme = (
            Signer(key, whose(home, name)) for key, name in ((SHOP, "shop"), (ACME, "acme"))
        )
        open_gateway(
            client,
            home / name,
            unit="USD",
            owner=shop,
            routes={"m": route},
            profile=home,
            listen="127.0.0.1:0",
        )
        return issue_api_key(client, home / name, "acme", "acme.usd", owner=acme)


@contextmanager
def gateway(
    home: Path, name: str = "gateway", *, makes_test_calls: bool = True
) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Starts a gateway and yields its process and URL."""
    program = [TALLYSTICK] if makes_test_calls else [sys.executable, "-c", _WITHOUT_TEST_CALLS]
    command = [*program, "gateway", "run", "--dir", name]
    process = subprocess.Popen(command, cwd=home, stdout=subprocess.PIPE, text=True)
    try:
        assert process.stdout is not None
        line = process.stdout.readline()
        assert line.startswith("Serving at http://127.0.0.1:"), line
        yield process, line.split()[2].removesuffix(".")
    finally:
        process.kill()
        process.wait()
