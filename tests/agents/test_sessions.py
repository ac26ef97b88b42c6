"""Real coding agents buy from a shop that was set up with the console's defaults."""

import asyncio
import html
import json
import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from uuid import uuid4

import httpx
import pytest
from tests.agents import mcp_server
from tests.agents.programs import NOTE, ClaudeCode, Codex, CodexWithToolSearch, QwenCode
from tests.agents.vendor import ANSWER, SUBTASK_ANSWER, SUMMARY, TASK, ScriptedVendor
from tests.apps.console.browsing import Visitor, text
from tests.apps.console.conftest import eventually, skip_notice
from tests.apps.gateway.fake_vendor import running_vendor
from tests.cluster.shop_guide import PRICE, invoke, model_server, running_shop
from tests.earlier_clock import earlier_clock

from tallystick_cluster.layout import free_addresses

pytestmark = [pytest.mark.agents, pytest.mark.extended, pytest.mark.cluster]
PRICES = {Codex: ("11", "55"), CodexWithToolSearch: ("5.5", "33"), ClaudeCode: ("5.5", "27.5")}
# DashScope's prices for input, implicitly cached input and output, by each band's longest prompt.
QWEN_PRICES = {32_000: "1 0.2 5", 128_000: "1.8 0.36 9", 256_000: "3 0.6 15"}
# Patterns for what the vendor receives differently through the gateway, by the reason.
DIFFERENCES = {
    "the gateway makes its own request, with the seller's key": """
        headers.(accept|accept-encoding|authorization|connection|user-agent|x-api-key|x-request-id)
    """,
    "it describes the customer's installation or session": """
        body.client_metadata.* headers.(originator|session-id|thread-id|x-client-request-id|x-app)
        headers.x-codex-(window-id|turn-metadata|parent-thread-id) headers.x-openai-subagent
        headers.x-(stainless|claude-code)-.* headers.anthropic-dangerous-direct-browser-access
    """,
    "it would remove fields from the response that the gateway meters": "headers.x-codex-exclude.*",
    "the hold needs a cap, and Codex sends none": "body.max_output_tokens",
    "the server would run it, at a price that no hold covers": "body.tools.web_search.*",
    "a null means the same as no field": ".*=null",
}


@dataclass
class AgentShop:
    folder: Path
    origin: str
    seller: Visitor
    behind_ns: memoryview

    def settings(self, kind, model):
        page = self.seller.page("/prices", search=model)
        return html.unescape(
            re.search(f"(?s)<summary>{kind.snippet}.*?<pre.*?>(.*?)</pre>", page)[1]
        )

    def sell(self, vendor, model, prices=("", "")):
        self.seller.post("/servers", address=vendor.url, api_key="vendor-key")
        page = self.seller.post("/servers/choose", server=vendor.url, model=model).text
        inputs = re.findall(r'<input[^>]* name="([^"]+)"[^>]* value="([^"]*)"', page)
        form = {name: html.unescape(value) for name, value in inputs}
        form |= {"markup": "10", "kind-0": "chat", "input-0": prices[0], "output-0": prices[1]}
        reply = self.seller.post("/servers/sell", **form)
        assert reply.status_code == 303, text(reply.text)
        if "Waiting for its rate card" in self.seller.page("/own-prices"):
            with self.client(self.customer(1)) as client:
                skip_notice(self.behind_ns, client, model)
        eventually(lambda: model in self.settings(Codex, model))

    def customer(self, budget):
        name = f"c{uuid4().hex[:8]}"
        _, said = invoke(
            self.folder, "gateway", "add-customer", name, "--managed", "--monthly", f"{budget} USD"
        )
        assert invoke(self.folder, "top-up", "credit", name, f"{budget} USD", "--id", name)[0] == 0
        return re.search(r"sk-tally-\w{20,}", said)[0]

    def client(self, key):
        return httpx.Client(
            base_url=f"{self.origin}/v1", headers={"x-api-key": key}, trust_env=False, timeout=60
        )


@dataclass
class Sale:
    """One program's model at the shop."""

    shop: AgentShop
    kind: type
    vendor: ScriptedVendor
    settings: str

    def program(self, key=None):
        """Returns a newly installed program. Without a key, it calls the vendor directly."""
        vendor, settings = self.vendor, self.settings
        vendor.calls, vendor.script, vendor.reasoning = [], [], ScriptedVendor.reasoning
        if key is None:
            settings = settings.replace(self.shop.origin, vendor.url.removesuffix("/v1"))
        return self.kind(self.shop.folder.parent / "home", settings, key or "own-key")

    def work(self, program):
        """Runs a tool, an MCP server's tool, a delegated task and a compaction."""
        self.vendor.script = program.script()
        assert ANSWER in (said := program.ask(TASK)), said
        last = json.dumps(self.vendor.calls[-1].body)
        assert not [x for x in (NOTE, mcp_server.RESULT, SUBTASK_ANSWER) if x not in last], said
        self.vendor.script = [SUMMARY]
        assert ANSWER in (said := program.compact_and_ask("Thank you.")), said
        last = json.dumps(self.vendor.calls[-1].body)
        assert (SUMMARY in last, mcp_server.RESULT in last) == (True, False)

    def spent(self, key):
        """Returns a customer's total, after comparing each charge with the vendor's counts."""
        given, produced = (Decimal(each) / 10**6 for each in PRICES[self.kind])
        due = [x.input_tokens * given + x.output_tokens * produced for x in self.vendor.calls]
        with self.shop.client(key) as client:
            charges = client.get("calls", params={"limit": 100}).json()["data"]
        assert sorted(Decimal(each["cost"]) for each in charges) == sorted(due)
        return sum(due)


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    home, address = tmp_path_factory.mktemp("agents"), free_addresses(1)[0]
    with (
        earlier_clock(900) as behind_ns,
        model_server() as own,
        running_shop(home, own.url, *PRICE, "--listen", address) as (_, link),
    ):
        origin = f"http://{address}"
        yield AgentShop(home / "shop", origin, Visitor(origin, link.partition("#")[2]), behind_ns)


@pytest.fixture(scope="module", params=PRICES)
def sale(request, shop):
    kind = request.param
    with running_vendor(ScriptedVendor) as vendor:
        if not (model := kind.model):
            Sale(shop, kind, vendor, kind.without_model(shop.settings(kind, ""))).program().ask(
                "Hi"
            )
            model = vendor.calls[-1].body["model"]
        vendor.models = [kind.listing(model)]
        shop.sell(vendor, model, PRICES[kind])
        yield Sale(shop, kind, vendor, shop.settings(kind, model))


def leaves(value, path):
    """Yields each path with its value, in which IDs, times and other numbers are masked."""
    if isinstance(value, dict):
        for name, each in value.items():
            yield from leaves(each, f"{path}.{name}")
    elif isinstance(value, list):
        for each in value:
            kind = each.get("type", "item") if isinstance(each, dict) else "item"
            yield from leaves(each, f"{path}.{kind}")
    elif isinstance(value, str):
        yield path, re.sub(r"[\w.-]*[0-9][\w.-]*|nickname\W+\w+", "#", value)
    else:
        yield f"{path}=null" if value is None else path, value


def received(vendor):
    """Returns the fields and headers of all calls. Each beta flag is an entry of its own."""
    found = set()
    for call in vendor.calls:
        headers = dict(call.headers)
        flags = headers.pop("anthropic-beta", "").split(",")
        found.update(leaves(call.body, "body"), leaves(headers, "headers"))
        found.update(("headers.anthropic-beta", each) for each in flags)
    return found


def test_a_session_is_charged_exactly_and_can_spend_most_of_a_small_budget(shop, sale):
    program = sale.program(key := shop.customer(5))
    sale.work(program)
    print(f"Session: {len(sale.vendor.calls)} calls, {sale.spent(key)} USD")
    sale.vendor.script, sale.vendor.reasoning = program.script()[:1] * 80, 1_000
    said = program.ask(TASK)
    while "reason: max_output_tokens" in said:  # the last funds bought only a part of a turn
        said = program.ask(TASK)
    assert program.cure in said, said
    print(f"Until the 402: {len(sale.vendor.calls)} calls, {sale.spent(key)} USD")
    assert 3.5 <= sale.spent(key) <= 5


def test_each_difference_from_a_direct_session_has_a_reason(shop, sale):
    compare_with_direct_session(shop, sale, sale.work)


@pytest.mark.parametrize("sale", [ClaudeCode], indirect=True)
def test_claude_code_runs_a_command_in_its_interactive_default_mode(shop, sale):
    def has_result():
        return any("notches: 42" in json.dumps(each.body) for each in sale.vendor.calls)

    def work(program):
        command = "python3 -c \"print('notches:', 6 * 7)\""
        sale.vendor.script = [{"name": "Bash", "input": {"command": command}}]
        shown = program.ask_interactively(TASK, until=has_result)
        assert has_result(), shown
        assert any(each.body.get("safeguards") for each in sale.vendor.calls)

    compare_with_direct_session(shop, sale, work)


def compare_with_direct_session(shop, sale, work):
    work(sale.program())
    direct = received(sale.vendor)
    work(sale.program(shop.customer(5)))
    differences = direct ^ received(sale.vendor)
    print("Differences:", *sorted({path for path, _ in differences}))
    known = re.compile("|".join(" ".join(DIFFERENCES.values()).split()))
    unexplained = [each for each in differences if not known.fullmatch(each[0])]
    assert not unexplained, json.dumps(unexplained, indent=0)


def test_an_automatic_cap_allows_long_reasoning_and_six_overlapping_calls(shop, sale):
    sale.program().ask(TASK)
    body = sale.vendor.calls[-1].body | {"max_tokens": None}
    path = "messages" if "messages" in body else "responses"
    with shop.client(shop.customer(100)) as client:
        sale.vendor.reasoning = 25_000
        assert ANSWER in client.post(path, json=body).text
    with shop.client(shop.customer(5)) as client, ThreadPoolExecutor(6) as pool:
        sale.vendor.reasoning, sale.vendor.barrier = 200, asyncio.Barrier(6)
        replies = [*pool.map(lambda _: client.post(path, json=body).text, range(6))]
        sale.vendor.barrier = None
    assert all(ANSWER in each for each in replies)


def qwen_band(call):
    return min(longest for longest in QWEN_PRICES if call.input_tokens <= longest)


def qwen_price(call):
    """Returns the vendor's price plus 10 %."""
    counts = call.input_tokens - call.cached_tokens, call.cached_tokens, call.output_tokens
    rates = map(Decimal, QWEN_PRICES[qwen_band(call)].split())
    return sum(x * y for x, y in zip(counts, rates, strict=True)) * Decimal("1.1") / 10**6


def test_qwen_code_pays_each_bands_price_in_one_conversation(shop):
    key, model = shop.customer(10), QwenCode.model
    program = QwenCode(shop.folder.parent / "home", f"{shop.origin}/v1", key)
    with running_vendor(ScriptedVendor, models=[{"id": model}]) as vendor:
        shop.sell(vendor, model)
        vendor.calls = []
        for number in range(24):
            file = program.home / f"stick_{number}.py"
            file.write_text(
                f"notches.append({number})  # one more notch on the tally stick\n" * 360
            )
            arguments = json.dumps({"file_path": str(file)})
            vendor.script.append({"name": "read_file", "arguments": arguments})
        assert ANSWER in (said := program.ask(TASK)), said
    with shop.client(key) as client:
        charges = client.get("calls", params={"limit": 100}).json()["data"]
    print("Prompts and prices:", *((x.input_tokens, str(qwen_price(x))) for x in vendor.calls))
    assert {*map(qwen_band, vendor.calls)} == {*QWEN_PRICES}
    assert sorted(Decimal(x["cost"]) for x in charges) == sorted(map(qwen_price, vendor.calls))
