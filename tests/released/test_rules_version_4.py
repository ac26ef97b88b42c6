"""What the programs of release 0.7.0 can still do once a ledger has rules version 4."""

import asyncio
import json
import subprocess

import aiohttp
import pytest
from tests.apps.gateway.processes import ACME, SHOP, whose
from tests.apps.gateway.replica_processes import replica
from tests.apps.gateway.runtime.worker_shop import cost, home, shop  # noqa: F401 - fixtures
from tests.campaign.operator_actions import run
from tests.released.programs import build_release

from tallystick.keys.keyfile import KeyFile, write_key_file

pytestmark = [
    pytest.mark.install,
    pytest.mark.cluster,
    pytest.mark.timeout(1200),
    pytest.mark.extended,
]

# Runs as the successor, whose issuance account has changed its owner.
SUCCESSOR = """
import sys, tallystick as ts

with ts.Client.from_profile(sys.argv[1], key="heir") as client:
    unit = client.units.get("EUR")
    assert unit.issuer == client.principal
    receipt = client.units.issue("EUR", "heir.eur", 1)
    assert next(iter(client.history.watch("heir.eur", from_sequence=receipt.sequence))).ok
    pages = client.history.changes([unit.unit], follow=False)
    print(sum(len(page.changes) for page in pages))
    try:
        client.units.issue("EUR", "heir.eur", 10**12)
    except ts.CapExceeded:
        print("refused")
"""
AUDITOR = """
import sys, tallystick as ts

with ts.Client.from_profile(sys.argv[1], key="watcher") as client:
    try:
        list(client.history.of_ledger())
    except ts.TallystickError as error:
        print(type(error).__name__)
"""


@pytest.fixture(scope="module")
def release(home):  # noqa: F811
    """The release, after it has made a backup and the ledger has used every change of the rules."""
    old = build_release("0.7.0")

    def type_in(*lines):
        for line in lines:
            run(*line.split(), "--profile", home)

    type_in(
        "key add watcher --scope audit",
        "principal new mint heir",
        "unit new EUR --issuer mint",
        "account open heir --unit EUR",
        "issue heir.eur 5 EUR",
    )
    old.run("backup", home / "backup", "-k", "watcher", "--profile", home)
    type_in(
        "rules upgrade",
        "unit ceiling 10 EUR",
        "unit allow-replacement EUR",
        "unit consent EUR -k heir",
        "unit replace-issuer EUR heir",
    )
    return old


def test_its_sdk_pays_reads_and_watches(release, home):  # noqa: F811
    said = subprocess.check_output([release.python, "-c", SUCCESSOR, home], text=True)
    assert said.split() == ["2", "refused"]


def test_its_readers_of_the_whole_log_stop_and_damage_nothing(release, home):  # noqa: F811
    back_up = "backup", home / "backup", "-k", "watcher", "--profile", home

    def assert_stops(*command):
        with pytest.raises(AssertionError, match=r"rules.version") as caught:
            release.run(*command)
        print(caught.value)
        assert "Traceback" not in str(caught.value)

    assert_stops(*back_up)
    release.run("audit", home / "backup")
    run(*back_up)
    assert_stops("audit", home / "backup")
    run("audit", home / "backup")
    said = subprocess.check_output([release.python, "-c", AUDITOR, home], text=True)
    assert said.split() == ["ProtocolError"]


async def test_its_gateway_charges_a_call(release, shop):  # noqa: F811
    program = release.binaries / "tallystick"

    def gateway(line, name, key):
        file = shop.directory.with_name(f"{name}.key")
        write_key_file(file, KeyFile(key, whose(shop.home, name)))
        options = "--json", "--dir", shop.directory, "--profile", shop.home, "-k", file
        return json.loads(release.run("gateway", *line.split(), *options))

    init = f"init --upstream {shop.model.url} --model m --price input=1,output=2 --unit USD"
    await asyncio.to_thread(gateway, f"{init} --listen 127.0.0.1:0", "shop", SHOP)
    shop.api_key = gateway("new-key acme --account acme.usd", "acme", ACME)["api_key"]
    shop.balance = await shop.acme.accounts.balance("acme.usd")
    async with (
        replica(shop.directory, 1, [program]) as old,
        aiohttp.ClientSession(f"{old.url}/") as session,
    ):
        assert (await shop.post(session)).status == 200
        assert await shop.spent() == cost(5)
