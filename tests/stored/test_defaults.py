"""A default shop that 0.12.0 left in mid-business finishes that business, also after a restore."""

import json
import re
import shutil
import subprocess
import time
from contextlib import ExitStack
from decimal import Decimal

import httpx
import pytest
from tests.apps.console.browsing import Visitor
from tests.apps.console.conftest import eventually
from tests.apps.gateway.monitoring.cures import cured
from tests.campaign.operator_actions import CommandError, run
from tests.cluster.shop_guide import model_server, running_shop
from tests.earlier_clock import earlier_clock
from tests.released.programs import TODAY
from tests.stored.unpacking import unpack

from tallystick import Client, LimitExceeded
from tallystick_gateway.problems.seller_problems import ProblemKind

pytestmark = pytest.mark.cluster
MODEL_PORT, GATEWAY_URL = 28501, "http://127.0.0.1:28502/v1"
MONTH = "2026-12"
UPGRADE = "tallystick rules upgrade"
HOUR_NS = 3600 * 10**9


def usd(text):
    return int(Decimal(text) * 10**9)


class StoredShop:
    """The unpacked shop, two minutes after it was written: its holds do not last much longer."""

    def __init__(self, directory, stack):
        unpack("0.12.0-defaults", directory)
        self.expected = json.loads((directory / "expected.json").read_text())
        self.home, self._stack = directory / "home", stack
        self.home.mkdir()
        age_s = (time.time_ns() - self.expected["written_ns"]) // 10**9
        self.behind_ns = stack.enter_context(earlier_clock(age_s - 120))
        self.model = stack.enter_context(model_server(MODEL_PORT))
        self.model.prompt_tokens, self.model.tokens = 9_000, 100

    def start(self, monkeypatch, *options):
        self._stack.enter_context(running_shop(self.home, *options))
        monkeypatch.chdir(self.home / "shop")

    def client(self, name):
        return self._stack.enter_context(Client.from_profile(".", key=name))

    def call(self, customer, **fields):
        """Sends a prompt of 40 kB."""
        body = {"model": "m", "messages": [{"role": "user", "content": "word " * 8_000}], **fields}
        headers = {"x-api-key": self.expected["api_keys"][customer]}
        url = f"{GATEWAY_URL}/chat/completions"
        return httpx.post(url, json=body, headers=headers, trust_env=False, timeout=60)


@pytest.fixture
def stored(tmp_path):
    with ExitStack() as stack:
        yield StoredShop(tmp_path, stack)


@pytest.fixture
def shop(stored, tmp_path, monkeypatch):
    (tmp_path / "shop").rename(stored.home / "shop")
    stored.start(monkeypatch, "--release")
    return stored


def bills():
    return {each["customer"]: each for each in run("bill", "-k", "shop", "--month", MONTH)["bills"]}


def check_open_business(shop):
    """Finishes the holds that a grant shares in, and uses up the mandate."""
    expected, vendor = shop.expected, shop.client("vendor")
    balance = shop.client("auditor.key").accounts.balance
    assert run("rules", "show")["version"] == expected["rules"]
    assert {name: balance(f"{name}.usd") for name in expected["balances"]} == expected["balances"]

    for hold in expected["shared_holds"]:
        vendor.holds.capture(hold, usd("5"), final=True)
    # Of her 100 USD, dora has paid 1 under the mandate. The grant pays a tenth of each charge.
    assert balance("dora.usd") == usd("99") - 2 * usd("4.50")
    assert balance("vendor.usd") == expected["balances"]["vendor"] + 2 * usd("4")

    meter = "meter", "dora.usd", "vendor.usd", "--model", "chat", "-k", "vendor"
    mandate = "--mandate", expected["mandate"]
    run(*meter, *mandate, "--usage", "input=2000")
    with pytest.raises(CommandError, match="mandate"):
        run(*meter, *mandate, "--usage", "input=1")


def check_wires(shop):
    received = "netting", "received", "lab-a.due", "--from", "lab-b.due"
    wires = shop.expected["wires"]
    for stored, typed, amount in (
        ("bank-4711", "bank-4711", 25),
        ("BANK-4711", "BANK-4711", 10),
        ("bank-4711", "Bank-4711", 25),
        ("BANK-4711", "Bank-4711", 10),
        ("Bank 4712", "Bank 4712", 5),
        ([*wires][-1], [*wires][-1], 3),
    ):
        repeat = run(*received, f"{amount} DUE", "--reference", typed)
        assert (repeat["replayed"], repeat["sequence"]) == (True, wires[stored])
    (account,) = run("netting", "show", "IOU", "-k", "lab-a")["settlement_accounts"]
    assert [*account["owed_by"].values()] == [str(usd("17"))]


def check_bills(shop, *options):
    for seller, stored in shop.expected["bills"].items():
        found = run("bill", *shop.expected["period"].split(), "-k", seller, *options)
        assert {key: found[key] for key in stored} == stored


def test_the_ledgers_unfinished_business_is_finished(shop):
    check_bills(shop)
    check_bills(shop, "--rebuild")
    check_open_business(shop)
    check_wires(shop)

    eve, vendor = shop.client("eve"), shop.client("vendor")
    for hold in shop.expected["expired_holds"]:
        vendor.holds.capture_usage(hold, "input=1000", final=True)
    with pytest.raises(LimitExceeded):
        eve.payments.transfer("eve.usd", "vendor.usd", usd("2") + 1)
    shop.behind_ns[0] -= HOUR_NS
    eve.payments.transfer("eve.usd", "vendor.usd", usd("8"))
    with pytest.raises(LimitExceeded):
        eve.payments.transfer("eve.usd", "vendor.usd", 1)


def test_the_gateways_unfinished_calls_are_charged(shop):
    balance = shop.client("auditor.key").accounts.balance
    earlier_call = usd("0.000105")
    eventually(lambda: balance("bob.USD") == usd("1") - earlier_call - usd("0.0042"))
    eventually(lambda: balance("dan.USD") == usd("1") - usd("0.0123"))
    assert bills()["dan.USD"]["estimated_charges"] == 0

    before = balance("cleo.USD")
    assert before == usd("1") - usd("0.0042")
    shop.model.tokens, shop.model.breaks_after = 200, 100
    shop.call("cleo", stream=True)
    eventually(lambda: before - usd("0.0285") <= balance("cleo.USD") < before)

    shop.model.breaks_after = None
    assert shop.call("ann").status_code == shop.expected["refusal"]
    shop.behind_ns[0] -= HOUR_NS
    eventually(lambda: shop.call("ann").status_code == 200)


def test_the_shop_is_restored_from_its_backup(stored, tmp_path, monkeypatch):
    shutil.copytree(tmp_path / "shop/keys", stored.home / "shop/keys")
    stored.start(monkeypatch, "--restore", "../backup", "--yes")
    check_bills(stored)
    check_open_business(stored)
    check_wires(stored)


def output(line):
    """Runs a command as a process, because it needs the shop's earlier boot clock too."""
    program, *words = line.split()
    done = subprocess.run([TODAY.binaries / program, *words], capture_output=True, check=False)
    return done.returncode, " ".join(done.stdout.decode().split())


def sellers_first_page():
    link = re.search(r"http\S+#\w+", output("tallystick console link seller")[1])[0]
    return Visitor(GATEWAY_URL.removesuffix("/v1"), link).get("/overview").text


def test_the_old_rules_are_listed_until_the_printed_command_upgrades_them(shop):
    assert json.loads(output("tallystick rules show --json")[1])["version"] == 3
    code, said = output("tallystick status --check")
    assert (code, f"`{UPGRADE}`" in said) == (1, True)
    with cured(shop.home / "shop/gateway", ProblemKind.OLD_RULES) as problem:
        assert UPGRADE in output("tallystick gateway status")[1]
        assert UPGRADE in sellers_first_page()
        assert output(problem.command)[0] == 0
    assert json.loads(output("tallystick rules show --json")[1])["version"] == 5
    assert UPGRADE not in output("tallystick status --check")[1]
    check_bills(shop, "--rebuild")
    assert shop.call("cleo").status_code == 200
