"""A shop, whose keys are offline, lists each problem until its cure is applied as it is written."""

import html
import json
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from decimal import Decimal

import httpx
import pytest
from tests.apps.console.browsing import Visitor, text, tile
from tests.apps.console.conftest import eventually
from tests.apps.gateway.monitoring.cures import cured, words_of
from tests.cluster.shop_guide import invoke, model_server

from tallystick import read_key_file
from tallystick_cluster.layout import free_addresses
from tallystick_cluster.shop.directory import Shop
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.store.codes import CODE_SOURCE
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.payments import MISSING_ACCOUNT, Payments
from tallystick_gateway.store.schema import PROBLEMS
from tallystick_gateway.top_up import refunds

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600), pytest.mark.extended]
_WITH_QUICK_CHECKS = """
from tallystick_cli import main
from tallystick_cluster.shop import limits
from tallystick_gateway.monitoring import expiry_scan
from tallystick_gateway.runtime import components, supervisor
supervisor._CONSOLE_NICENESS = 0  # or the other workers starve it
expiry_scan.EVERY_S = components.RETRY_EVERY_S = 0.3
limits.NODE_CHECK_EVERY_S, limits.BACKUP_STALE_S = 1, 8
main()
"""


class RunningShop:
    def __init__(self, home):
        (self.listen,) = free_addresses(1)
        self.home, self.folder, self.gateway = home, home / "shop", home / "shop/gateway"
        self._stack = ExitStack()

    def start(self, *words):
        self.close()
        command = [sys.executable, "-c", _WITH_QUICK_CHECKS, *words]
        process = subprocess.Popen(command, cwd=self.home, stdout=subprocess.PIPE, text=True)
        self._stack.callback(self._stack.enter_context(process).terminate)
        said = ""
        while "Ctrl-C" not in said:
            said += (line := process.stdout.readline())
            assert line, said
        self.seller = Visitor(f"http://{self.listen}", re.search(r"http\S+#\w+", said)[0])

    def close(self):
        self._stack.close()

    def attempt(self, line):
        return invoke(self.folder, *shlex.split(line))

    def json(self, line):
        code, said = self.attempt(f"{line} --json")
        assert code == 0, (line, said)
        return json.loads(said)

    def add_customer(self, name):
        self.json(f"gateway add-customer {name} --managed")
        return self.json(f"gateway customer show {name}")["account"]

    def balance(self, name):
        return Decimal(self.json(f"gateway customer show {name}")["available"])

    @contextmanager
    def keys(self):
        (self.home / "safe").rename(self.folder / "keys")
        try:
            yield
        finally:
            (self.folder / "keys").rename(self.home / "safe")

    def apply(self, problem, **placeholders):
        """Runs a problem's command, with the offline keys only if its cure asks for them."""
        assert problem.command in html.unescape(self.seller.get("/overview").text)
        assert f" {problem.command}\n" in self.attempt("gateway status")[1]
        with self.keys() if "bring back `keys/`" in problem.cure() else ExitStack():
            self.json(shlex.join(words_of(problem, **placeholders)))


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with model_server() as model, closing(RunningShop(tmp_path_factory.mktemp("cures"))) as shop:
        shop.start("shop", model.url, "--price", "input=1,output=4", "--listen", shop.listen)
        (shop.folder / "keys").rename(shop.home / "safe")
        yield shop


def test_the_next_steps_lead_to_the_first_paid_call(shop):
    seller = shop.seller

    def next_page():
        return re.search('class="button" href="/console([^"]*)', seller.page("/overview"))[1]

    assert seller.get("/").headers["location"] == "/console/overview"
    eventually(lambda: next_page() == "/customers")
    key = re.search(r"sk-tally-\w{20,}", seller.post("/customers", name="first").text)[0]
    seller.post(f"{next_page()}/credit", amount="1", id="first")
    eventually(lambda: ">curl " in seller.page("/overview"))
    command = html.unescape(re.search(">(curl .*?)<", seller.page("/overview"), re.DOTALL)[1])
    _, url, *options = shlex.split(command.replace("\\\n", "").replace("API_KEY", key))
    headers = dict(each.split(": ") for each in options[1:4:2])
    assert httpx.post(
        url, content=options[-1], headers=headers, trust_env=False, timeout=60
    ).is_success
    eventually(lambda: "Next step" not in seller.page("/overview"))
    assert tile(seller.page("/overview"), "Charges") == "1"


def test_a_large_credit_names_the_limit_and_completes_after_the_cure(shop):
    path = f"/customers/{shop.add_customer('large')}"
    assert (
        "pending" in shop.seller.post(f"{path}/credit", amount="2000", id="1").headers["location"]
    )
    eventually(lambda: "limit is 1000.00 USD" in text(shop.seller.page(path, done="pending")))
    assert "daily limit is 1000.00 USD" in shop.attempt("top-up list")[1]
    with cured(shop.gateway, ProblemKind.TOP_UPS_OVER_LIMIT) as problem:
        assert problem.as_json() in shop.json("gateway status")["details"]
        assert shop.seller.post("/overview/dismiss", problem=problem.id).status_code == 409
        shop.apply(problem)
    eventually(lambda: shop.balance("large") == 2_000)
    eventually(lambda: "float" not in shop.attempt("gateway status")[1])


def test_payments_that_need_a_decision(shop):
    account, odd_id = shop.add_customer("payer"), shlex.quote("-it's <b> 100%")
    shop.attempt(f"top-up credit {'ab' * 16} '1 USD' --id {odd_id}")
    with cured(shop.gateway, ProblemKind.PAYMENT_FAILED) as problem:
        assert "<b>" not in shop.seller.get("/overview").text
        shop.apply(problem, CUSTOMER="payer", AMOUNT=1)
    shop.attempt(f"top-up credit payer '1 USD' --source cash --id {odd_id}")
    with closing(Database(shop.gateway)) as database:
        refunds.record(database, refunds.Report("pi_1", 1, False), adds_step=False)
        Payments(database).record("stripe", "cs_1", bytes.fromhex(account), 5 * 10**9, "pi_1")
        Payments(database).record(CODE_SOURCE, "lost", b"a" * 16, 1, "", MISSING_ACCOUNT)
    with cured(shop.gateway, ProblemKind.PAYMENT_DUPLICATE) as problem:
        shop.apply(problem)
    with cured(shop.gateway, ProblemKind.PAYMENT_HELD) as problem:
        shop.apply(problem, AMOUNT=2)
    with cured(shop.gateway, ProblemKind.CODE_FAILED) as problem:
        shop.apply(problem)
    assert shop.balance("payer") == 3


def test_further_problems_of_the_float(shop):
    shop.add_customer("rich")
    with shop.keys():
        shop.json(
            f"key revoke {read_key_file(shop.gateway / 'float.key').key.public_key.hex()} -k float"
        )
    with cured(shop.gateway, ProblemKind.FLOAT_KEY_DUE) as problem:
        shop.apply(problem, AMOUNT=20_000)
    shop.attempt("top-up credit rich '19000 USD' --id rich")
    with cured(shop.gateway, ProblemKind.TOP_UPS_OVER_BALANCE) as problem:
        assert "could run out" not in shop.attempt("gateway status")[1]
        shop.apply(problem)
    with cured(shop.gateway, ProblemKind.FLOAT_LIMIT_LOW) as problem:
        shop.apply(problem)
    assert shop.balance("rich") == 19_000


def test_further_problems_of_keys(shop):
    file = shop.gateway / "price.key"
    aside = file.rename(shop.home / "price.key")
    with cured(shop.gateway, ProblemKind.CHECK_FAILED, "price.key"):
        aside.rename(file)
    file.rename(aside)
    with shop.keys():
        shop.json(f"key add price --scope price --days 1 --key-file {file} -k shop")
    with cured(shop.gateway, ProblemKind.GATEWAY_KEY_DUE) as problem:
        shop.apply(problem)
    with shop.keys():
        shop.json(f"key revoke {read_key_file(file).key.public_key.hex()} -k shop")
    with cured(shop.gateway, ProblemKind.GATEWAY_KEY_REVOKED) as problem:
        file.rename(aside)
        with shop.keys():
            shop.json(shlex.join(words_of(problem)))

    shop.close()
    with closing(Database(shop.gateway)) as database, database.connect() as connection:
        connection.execute(PROBLEMS.update().values(expires_at=0))  # as after two minutes
    with cured(shop.gateway, ProblemKind.GATEWAY_STOPPED):
        assert shop.attempt("gateway status --check")[0] == 1
        shop.start("shop")


def test_further_problems_of_the_backup(shop):
    location = shop.home / "backup"
    with cured(shop.gateway, ProblemKind.NO_BACKUP) as problem, shop.keys():
        shop.start(*words_of(problem, DIRECTORY_OR_S3=location))
    eventually(lambda: Shop(shop.folder).progress.complete_ns)
    location.rename(shop.home / "unmounted")
    with cured(shop.gateway, ProblemKind.STALE_BACKUP) as problem:
        shop.start(*words_of(problem, DIRECTORY_OR_S3=shop.home / "new"))
        eventually(lambda: Shop(shop.folder).progress.complete_ns)
