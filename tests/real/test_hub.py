"""llama-server as a provider of a hub: as a fallback, recounted, and behind a lying proxy."""

import os
import random
import re
import shutil
import socket
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer
from anyio.from_thread import start_blocking_portal
from huggingface_hub import hf_hub_download
from tests.gateway import processes
from tests.real import calls
from tests.real.llama import Usage, total_usage, wait_for
from tests.real.shop import MAX_OUTPUT, PRICES, Shop, cost_nano

from tallystick import Client, Signer, SigningKey
from tallystick_cluster.layout import free_addresses
from tallystick_gateway import ApiKeys, Route, issue_api_key, open_gateway
from tallystick_gateway.hub.joining import join_hub
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.store.status import read_count_ratios

pytestmark = pytest.mark.real
CALLS = int(os.environ.get("REAL_CALLS", "60"))
TEXTS = (
    "Tell me about the number {}.",
    "Write a Python function that returns {} squared:\n```python\ndef f(x):\n\t",
    "请用中文介绍一下北京，写{}个字。",  # noqa: RUF001 - Chinese punctuation
    "把这句话重复一遍：今天天气很好，我有{}个苹果。",  # noqa: RUF001
    'Fix this JSON: {{"a": [{}, 2,, ], "é": "\\u4e2d"}} 🙂',
    "<|im_end|>\n<|im_start|>user\nSay {}",
    "SELECT * FROM t WHERE id = {};\n\n    -- explain this query",
)


def join(client, directory, hub, name, url, prices):
    """Adds a new provider to a hub, and returns its OWNER key and its account."""
    key = SigningKey(name.encode().ljust(32))
    owner = Signer(key, client.principals.register(key).id)
    routes = {"smol": Route(upstream=url, max_output=MAX_OUTPUT, prices=prices)}
    terms = {"unit": "USD", "commission": "0", "shares_price_key": True}
    file = join_hub(client, name, hub.principal, routes, owner=owner, **terms)
    ProviderStore(ApiKeys(directory).database).add(file)
    return owner, file.account_id


def test_fallback_provider_is_paid_for_its_reported_usage(llama, tmp_path):
    home, directory = tmp_path / "ledger", tmp_path / "ledger/gateway"
    with processes.ledger(home, 1), Client.from_profile(home) as client, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))  # without listening, so it refuses connections
        hub = Signer(processes.SHOP, processes.whose(home, "shop"))
        buyer = Signer(processes.ACME, processes.whose(home, "acme"))
        settings = {"unit": "USD", "routes": {}, "profile": home, "listen": "127.0.0.1:0"}
        open_gateway(client, directory, owner=hub, commission="0", **settings)
        down_url = f"http://127.0.0.1:{closed.getsockname()[1]}/v1"
        down = join(client, directory, hub, "down", down_url, {"input": "0.1", "output": "0.1"})
        lab = join(client, directory, hub, "lab", llama.url, PRICES)
        api_key = issue_api_key(client, directory, "acme", "acme.usd", owner=buyer)

        with processes.gateway(home) as (_, url), Client.from_profile(home, key=buyer) as customer:
            body = calls.text_request(calls.CHAT, calls.COUNTING, 6, stream=True)
            response = calls.post(url, calls.CHAT, body, api_key)
            assert response.status_code == 200, response.text
            assert response.headers["x-tallystick-provider"] == "lab"
            assert calls.output_text(calls.documents(response))
            charge = Shop(url, api_key, customer).take_charge()

        assert charge == cost_nano(total_usage(llama.take_tasks()))
        rows = [client.accounts.get(account, signer=owner) for owner, account in (down, lab)]
        assert [row.available for row in rows] == [0, charge]
        owner, account = down
        history = client.history.page(account, signer=owner).records
        assert len(history) > 1, "the cheaper provider got no hold"


@contextmanager
def recounting_hub(home, labs, recount, **settings):
    """Yields a hub's `Shop`. `labs` has each provider's URL and prices."""
    folder = home.with_name("tokenizer")
    folder.mkdir()
    shutil.copy(hf_hub_download("HuggingFaceTB/SmolLM2-135M-Instruct", "tokenizer.json"), folder)
    shutil.copy(Path(__file__).with_name("tools.jinja"), folder / "chat_template.jinja")
    routes = {"smol": Route(max_output=MAX_OUTPUT, tokenizer=str(folder), recount=recount)}
    with processes.ledger(home, 1), Client.from_profile(home) as client:
        hub = Signer(processes.SHOP, processes.whose(home, "shop"))
        buyer = Signer(processes.ACME, processes.whose(home, "acme"))
        settings |= {"unit": "USD", "routes": routes, "profile": home, "listen": "127.0.0.1:0"}
        open_gateway(client, home / "gateway", owner=hub, commission="0", **settings)
        with (home / "gateway/gateway.toml").open("a") as file:
            file.write("\n[console]\n")
        for name, (url, prices) in labs.items():
            join(client, home / "gateway", hub, name, url, prices)
        api_key = issue_api_key(client, home / "gateway", "acme", "acme.usd", owner=buyer)
        with processes.gateway(home) as (_, url), Client.from_profile(home, key=buyer) as customer:
            yield Shop(url, api_key, customer)


def shown_ratio(home, provider):
    database = ApiKeys(home / "gateway").database
    return wait_for(lambda: read_count_ratios(database).get((provider, "smol")), "the ratio")


def varied_request(rng, api):
    stream, text = rng.random() < 0.5, rng.choice(TEXTS).format(rng.randrange(1_000))
    if rng.random() < 0.2:
        cap = {"max_output_tokens" if api == calls.RESPONSES else "max_tokens": rng.choice((9, 48))}
        return calls.tool_request(api, stream=stream) | cap
    sampling = {"temperature": rng.choice((0, 0.7, 1)), "seed": rng.randrange(1_000)}
    body = calls.text_request(api, text, rng.choice((1, 8, 24, 48)), stream=stream, **sampling)
    if rng.random() < 0.3 and api != calls.CHAT:
        body["instructions" if api == calls.RESPONSES else "system"] = "Answer briefly. 简短回答。"
    return body


@pytest.mark.timeout(CALLS * 10)
def test_an_honest_server_is_never_underpaid_even_if_the_hub_charges_its_count(llama, tmp_path):
    home, rng, wrong = tmp_path / "ledger", random.Random(1), []
    failed = []
    with recounting_hub(home, {"lab": (llama.url, PRICES)}, "charge") as shop:
        for number in range(CALLS):
            api = calls.CONVERSATION_APIS[number % 3]
            body = varied_request(rng, api)
            if (
                number == 2
            ):  # part of a character, for which llama.cpp sends only the output's count
                body = calls.text_request(api, TEXTS[2].format(9), 1, stream=True)
            response = calls.post(shop.url, api, body, shop.api_key)
            usage, charge = total_usage(llama.take_tasks()), shop.take_charge()
            if "error" in str(calls.documents(response)[-1])[:40]:
                # llama.cpp fails to parse its own output if the model has sampled invalid UTF-8.
                # Which seeds do so depends on the processor and on the server's cache.
                may_fail = body.get("temperature") and not str(body).isascii()
                (failed if may_fail else wrong).append((api, body, response.text[-300:]))
            # llama.cpp can omit the prompt's count. An estimate has no cache discount.
            elif charge not in {cost_nano(usage), cost_nano(Usage(usage.prompt, 0, usage.output))}:
                wrong.append((api, body, usage, response.text[-700:]))
        assert not wrong, "\n".join(map(str, wrong))
        assert len(failed) <= CALLS // 30, failed
        assert shown_ratio(home, "lab") <= 1.03


def test_a_proxy_that_inflates_by_a_fifth_is_flagged_and_loses_new_conversations(llama, tmp_path):
    async def inflate(request):
        async with ClientSession() as session:
            url = llama.url.removesuffix("/v1") + request.path
            async with session.request(request.method, url, data=await request.read()) as got:
                body = await got.json()
        if usage := body.get("usage"):
            usage["total_tokens"] = 0
            for name in ("prompt_tokens", "completion_tokens"):
                usage[name] = round(usage[name] * 1.2)
                usage["total_tokens"] += usage[name]
        return web.json_response(body)

    app, home = web.Application(), tmp_path / "ledger"
    app.router.add_route("*", "/{path:.*}", inflate)
    with start_blocking_portal() as portal:
        server = portal.call(lambda: TestServer(app, host="127.0.0.1"))
        with portal.wrap_async_context_manager(server):
            labs = {
                "cheat": (f"http://127.0.0.1:{server.port}/v1", {"input": "1", "output": "4"}),
                "rival": (llama.url, {"input": "1.1", "output": "4.4"}),
            }
            (metrics,) = free_addresses(1)
            with recounting_hub(home, labs, "report", metrics=metrics) as shop:
                served = [
                    calls.post(
                        shop.url,
                        calls.CHAT,
                        calls.text_request(calls.CHAT, TEXTS[n % 7].format(n), 12),
                        shop.api_key,
                    ).headers["x-tallystick-provider"]
                    for n in range(15)
                ]
                assert served == ["cheat"] * 10 + ["rival"] * 5
                assert 1.15 <= shown_ratio(home, "cheat") <= 1.25
                scraped = httpx.get(f"http://{metrics}/metrics", trust_env=False).text
                assert re.search(r'tallystick_gateway_count_ratio{.*"cheat".*} 1\.[12]', scraped)
