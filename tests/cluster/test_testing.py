"""What a user's own tests and programs do with the development ledger."""

import json
import math
import os
import subprocess
import sys
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest
from tests.earlier_clock import earlier_clock
from tests.manual import FENCE, run_program, section

from tallystick import Client, HistoryFilter, InvalidArgument, Kind, Usage
from tallystick_cluster import testing

pytestmark = [pytest.mark.cluster, pytest.mark.extended]
USD = 10**9

_UNCLOSED_WATCH = """
import sys
from tallystick import Client
client = Client.from_profile(sys.argv[1], key="acme")
watch = client.history.watch("acme.USD", from_sequence=1)
next(watch)
"""


@pytest.fixture(scope="module")
def ledger(tmp_path_factory):
    with testing.running(tmp_path_factory.mktemp("dev")) as running:
        yield running


def run_test_of_guide(name, ledger):
    programs = FENCE.findall(section("guides/sdk.md", "Local development"))
    (program,) = (text for _, text in programs if f"def {name}(" in text)
    run_program(program)[name](ledger)


def test_the_manual_charges_a_new_customer_by_the_rate_card(ledger):
    run_test_of_guide("test_a_call_is_charged", ledger)


def test_the_manual_provokes_an_unknown_outcome(ledger):
    with ledger.client() as client:
        before = client.accounts.balance("acme.USD")
        run_test_of_guide("test_an_unknown_outcome", ledger)
        assert client.accounts.balance("acme.USD") == before - 2


async def test_each_new_customer_has_its_own_balance(ledger):
    customers = ledger.new_customer(), ledger.new_customer("0.50 USD"), ledger.new_customer(0)
    for customer, funds in zip(customers, (100 * USD, USD // 2, 0), strict=True):
        async with ledger.async_client(customer) as owner:
            assert owner.principal == customer.spender.principal
            assert await owner.accounts.balance(customer.account) == funds
    with pytest.raises(InvalidArgument, match="EUR"):
        ledger.new_customer("5 EUR")


def test_a_price_list_is_in_effect_at_once_and_is_published_once(tmp_path):
    (tmp_path / "prices.csv").write_text("model,input,output\nours,2,8\n")
    options = tmp_path / "dev", "--prices", str(tmp_path / "prices.csv")
    for _ in range(2):
        with testing.running(*options) as ledger, ledger.client("shop") as shop:
            card = shop.cards.current("shop", "ours")
            usage = card.served("ours", Usage({"input": 3, "output": 1}))
            assert card.price("ours", usage, shop.now_ns()) == 3 * 2_000 + 8_000
            assert len(shop.cards(owner="shop")) == 1


def test_money_moves_in_the_month_that_has_just_begun(tmp_path):
    month = datetime.now(UTC).replace(day=1, hour=0, minute=0, second=0, microsecond=0)
    start_s = int(month.timestamp())
    with (
        earlier_clock(int(time.time()) - start_s),
        testing.running(tmp_path) as ledger,
        ledger.client("operator.audit") as auditor,
    ):
        customer = ledger.new_customer()
        assert auditor.cards.current("shop", ledger.model).row.published_at_ns < start_s * 10**9
        for account in ("acme.USD", "shop.float.USD", customer.account):
            (issue,) = auditor.history(account, wanted=HistoryFilter((Kind.ISSUE,)))
            assert start_s * 10**9 <= issue.timestamp_ns <= time.time_ns()


def test_plain_dev_is_not_backdated_and_fits_on_a_screen(tmp_path):
    program = Path(sys.executable).with_name("tallystick")
    started_ns, lines = time.time_ns(), []
    with subprocess.Popen(
        [program, "dev"], cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        try:
            while not lines or "Ctrl-C stops it" not in lines[-1]:
                lines.append(next(process.stdout).rstrip("\n"))
            with Client.from_profile(tmp_path / "tallystick-cluster", key="acme") as acme:
                assert min(each.timestamp_ns for each in acme.history("acme.USD")) > started_ns
            text = "\n".join(lines)
            curl = text[text.index("curl ") : text.index("Ctrl-C")]
            variables = os.environ | {"no_proxy": "127.0.0.1"}
            answer = subprocess.check_output(["bash", "-c", curl], env=variables)
        finally:
            process.terminate()
    assert json.loads(answer)["tallystick"]["cost"] == "0.00000915 USD"
    assert text.count("/console/link#") == 4
    assert sum(max(1, math.ceil(len(line) / 80)) for line in lines) < 24


@pytest.mark.parametrize("ending", ["", "client.close()"])
def test_a_program_with_an_unclosed_watch_exits(ledger, ending):
    command = [sys.executable, "-c", _UNCLOSED_WATCH + ending, ledger.directory]
    ran = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert (ran.returncode, ran.stderr) == (0, "")
