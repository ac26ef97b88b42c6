"""The tutorial's trial credit, and a discount, in a running shop."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from itertools import cycle, islice

import httpx
import pytest
from tests.apps.console.browsing import Visitor, rows_of, table, tile
from tests.apps.console.conftest import eventually
from tests.cluster.shop_guide import HELLO, Guide, Host

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def number(text):
    return Decimal(text.split()[0])


def check_trial_pages(seller, account, calls):
    (listed,) = table(seller.page("/customers"), "All customers")
    assert (listed[1], listed[-1].startswith("On trial")) == ("0.00", True)
    eventually(lambda: tile(seller.page(f"/customers/{account}"), "Charges") == str(len(calls)))
    latest = table(seller.page(f"/customers/{account}"), "Latest calls")
    assert [number(x[-1]) for x in latest] == [number(x["cost"]) for x in calls[::-1][:8]]


def check_files(seller):
    def download(path):
        eventually(lambda: seller.get(path).status_code == 200)
        return rows_of(seller.get(path))

    listed = [(x["name"], x["type"], x["trial_credit"]) for x in download("/customers.csv")]
    assert listed == [("ann", "on_credit", "1.00"), ("bob", "prepaid", "0.00")]
    assert {x["name"]: x["to_invoice"] for x in download("/books.csv")}["bob"] == "500.00"


def test_a_trial_is_free_and_a_discount_is_exact(tmp_path, model):
    host, guide = Host(tmp_path / "host"), Guide(tmp_path, model.url, "")
    prices = "--price input=15,output=75"
    line = f"shop {model.url} {prices} --listen {guide.origin.removeprefix('http://')}"
    with (
        guide.start(host, line) as (said, link),
        httpx.Client(base_url=f"{guide.origin}/v1", trust_env=False, timeout=60) as http,
    ):
        name = re.search(r"^  (\S+): input", said, re.MULTILINE)[1]

        def chat(cap=None):
            return http.post(
                "chat/completions", json={"model": name, "messages": HELLO, "max_tokens": cap}
            )

        def add_customer(line):
            http.headers["x-api-key"] = re.search(r"sk-tally-\w+", host.succeed(line))[0]
            eventually(lambda: http.get("balance").is_success)

        add_customer(guide.line("gateway add-customer"))
        host.succeed(guide.line("issue gateway.USD.*-k treasury"))
        trial = json.loads(host.succeed(guide.line("grant make.*--days 14") + " --json"))["grant"]
        model.tokens, calls = 900, []
        while (reply := chat()).is_success:
            calls.append(reply.json()["tallystick"])
        used, shown = sum(number(x["cost"]) for x in calls), http.get("balance").json()
        assert (reply.status_code, number(shown["available"])) == (402, 0)
        assert 1 - number(shown["grants"][0]["remaining"]) == used > Decimal("0.95")
        seller = Visitor(guide.origin, link)
        account = json.loads(host.succeed("gateway customer show ann --json"))["account"]
        assert number(tile(seller.page(f"/customers/{account}"), "Credit from grants")) == 1 - used
        check_trial_pages(seller, account, calls)

        add_customer("gateway add-customer bob --managed")
        host.succeed("top-up credit bob '500 USD' --id 1")
        host.succeed("issue gateway.USD 100 USD -k treasury")
        bob = json.loads(host.succeed("gateway customer show bob --json"))["principal"]
        host.succeed(f"grant make gateway.USD {bob} 100 USD --ratio 0.2 --providers shop -k shop")
        caps, price = cycle([None, 10, 4_000]), 0
        # In the last round, the server exceeds the cap.
        for count, at_once, model.tokens in ((40, 1, 20), (44, 8, 60), (4, 2, 3_000), (12, 4, 300)):
            model.ignores_cap = model.tokens == 300
            with ThreadPoolExecutor(at_once) as pool:
                replies = pool.map(chat, islice(caps, count))
                price += sum(number(x.json()["tallystick"]["cost"]) for x in replies)
        paid = 500 - number(http.get("balance").json()["available"])
        assert 0 <= paid - price * Decimal("0.8") <= Decimal("1e-7")  # a minor unit for each call
        reported = json.loads(host.succeed("grant report -k shop --json"))["grants"]
        assert sorted(each["share_millionths"] for each in reported) == pytest.approx(
            [200_000, 10**6], abs=1
        )

        host.succeed(guide.line("credit ann.USD"))
        assert number(tile(seller.page(f"/customers/{account}"), "Credit limit")) == 20
        assert trial not in host.succeed("gateway status")
        host.succeed(f"grant claw-back {trial} -k shop")
        host.succeed(f"refund {calls[0]['receipt']} 0.01 USD -k shop")
        eventually(lambda: tile(seller.page("/revenue"), "Charges") == str(100 + len(calls)))
        for page, label in (
            ("/revenue", "Revenue in"),
            ("/revenue", "Today"),
            ("/overview", "Revenue in"),
        ):
            assert number(tile(seller.page(page), label)) == paid

        guide.shell(host.shop, "mv keys")
        host.succeed(guide.line("issue gateway.USD.*treasury.key"))
        host.succeed(guide.line("grant make.*--days 7"))
        check_files(seller)
