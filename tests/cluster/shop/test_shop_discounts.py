"""The grant that `gateway status` names replaces a discount on a model with length bands."""

import re
from decimal import Decimal

import httpx
import pytest
from tests.apps.console.browsing import Visitor
from tests.apps.console.conftest import eventually, skip_notice
from tests.apps.gateway.conftest import HELLO
from tests.apps.gateway.fake_model import PROMPT_TOKENS
from tests.apps.gateway.monitoring.cures import cured, words_of
from tests.cluster.shop_guide import PRICE, invoke, model_server, running_shop
from tests.earlier_clock import earlier_clock

from tallystick.texts.text_files import write_text
from tallystick_cluster.layout import free_addresses
from tallystick_gateway.problems.seller_problems import ProblemKind

pytestmark = [pytest.mark.extended, pytest.mark.cluster, pytest.mark.timeout(400)]


def test_the_named_grant_replaces_a_discount(tmp_path):
    def run(*words):
        code, said = invoke(tmp_path / "shop", *words)
        assert code == 0, said
        return said

    def call():
        return ann.post("chat/completions", json={"model": "long", "messages": HELLO})

    address, file = free_addresses(1)[0], tmp_path / "shop/gateway/gateway.toml"
    with (
        earlier_clock() as behind_ns,
        model_server() as server,
        running_shop(tmp_path, server.url, *PRICE, "--listen", address) as (_, link),
        httpx.Client(base_url=f"http://{address}/v1", trust_env=False, timeout=60) as ann,
    ):
        said = run("gateway", "add-customer", "ann", "--managed")
        ann.headers["x-api-key"] = re.search(r"sk-tally-\w{20,}", said)[0]
        run("top-up", "credit", "ann", "1 USD", "--id", "first")
        run("issue", "gateway.USD", "1 USD", "-k", "treasury")
        run("gateway", "discount", "ann", "20")
        route = f"""
            [routes.long]
            upstream = "{server.url}"
            max_output = 9
            prices = {{ input = "1", output = "10", input_above_2 = "10" }}
        """
        write_text(file, file.read_text() + route)
        seller = Visitor(f"http://{address}", link.partition("#")[2])
        eventually(lambda: "Waiting for its rate card" in seller.page("/own-prices"))
        announced = re.compile(r"From \d{4}-.*Above 2 tokens", re.DOTALL)
        eventually(lambda: announced.search(seller.page("/own-prices", model="long")))
        with cured(file.parent, ProblemKind.DISCOUNT_WITH_BANDS, "ann") as problem:
            assert call().status_code == 403
            run("gateway", "discount", "ann", "0")
            run(*words_of(problem, AMOUNT=1))
            skip_notice(behind_ns, ann, "long")
        assert call().is_success
        left = 1 - (PROMPT_TOKENS + 5) * Decimal("0.000008")
        assert Decimal(ann.get("balance").json()["available"]) == left
        eventually(lambda: "Waiting for" not in seller.page("/own-prices"))
