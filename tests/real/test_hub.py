"""llama-server as a provider of a hub: as a fallback, recounted, and behind a lying proxy."""

import random
import re
import shutil
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer
from anyio.from_thread import start_blocking_portal
from huggingface_hub import hf_hub_download
from tests.apps.gateway import processes
from tests.real import calls, varied_calls
from tests.real.llama import Usage, total_usage, wait_for
from tests.real.shop import MAX_OUTPUT, PRICES, RealGateway, cost_nano, log_proxy

from tallystick import Client, Signer, SigningKey
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick_cluster.layout import free_addresses
from tallystick_gateway import ApiKeys, Route, issue_api_key, open_gateway
from tallystick_gateway.hub.joining import join_hub
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.providers import ProviderStore
from tallystick_gateway.store.status import read_recounts

pytestmark = [pytest.mark.real, pytest.mark.extended]


def key_of(provider):
    return SigningKey(provider.encode().ljust(32))


def join(client, directory, hub, name, url, prices):
    """Adds a new provider to a hub, and returns its OWNER key and its account."""
    key = key_of(name)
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

        with (
            processes.gateway(home, makes_test_calls=False) as (_, url),
            Client.from_profile(home, key=buyer) as customer,
        ):
            body = calls.text_request(calls.CHAT, calls.COUNTING, 6, stream=True)
            response = calls.post(url, calls.CHAT, body, api_key)
            assert response.status_code == 200, response.text
            assert response.headers["x-tallystick-provider"] == "lab"
            assert calls.output_text(calls.documents(response))
            charge = RealGateway(url, api_key, customer).take_charge()

        assert charge == cost_nano(total_usage(llama.take_tasks()))
        rows = [client.accounts.get(account, signer=owner) for owner, account in (down, lab)]
        assert [row.available for row in rows] == [0, charge]
        owner, account = down
        history = client.history.page(account, signer=owner).records
        assert len(history) > 1, "the cheaper provider got no hold"


@contextmanager
def recounting_hub(home, labs, **settings):
    """Yields a hub's `RealGateway`. `labs` has each provider's URL and prices."""
    folder = home.with_name("tokenizer")
    folder.mkdir()
    shutil.copy(hf_hub_download("HuggingFaceTB/SmolLM2-135M-Instruct", "tokenizer.json"), folder)
    shutil.copy(Path(__file__).with_name("tools.jinja"), folder / "chat_template.jinja")
    routes = {"smol": Route(max_output=MAX_OUTPUT, tokenizer=str(folder))}
    with processes.ledger(home, 1), Client.from_profile(home) as client:
        hub = Signer(processes.SHOP, processes.whose(home, "shop"))
        buyer = Signer(processes.ACME, processes.whose(home, "acme"))
        settings |= {"unit": "USD", "routes": routes, "profile": home, "listen": "127.0.0.1:0"}
        open_gateway(client, home / "gateway", owner=hub, commission="0", **settings)
        file = home / "gateway/gateway.toml"
        file.write_text(f"max_abandoned = 100\n{file.read_text()}\n[console]\n")
        for name, (url, prices) in labs.items():
            join(client, home / "gateway", hub, name, url, prices)
        api_key = issue_api_key(client, home / "gateway", "acme", "acme.usd", owner=buyer)
        with (
            processes.gateway(home, makes_test_calls=False) as (_, url),
            Client.from_profile(home, key=buyer) as customer,
        ):
            yield RealGateway(url, api_key, customer)


def published_recount(home, provider, revenue=0):
    """Waits until the hub has published a ratio, after at least this revenue."""
    database = ApiKeys(home / "gateway").database

    def published():
        own = (x for x in read_recounts(database) if x.provider == provider)
        return next((x for x in own if x.ratio and x.revenue >= revenue), None)

    return wait_for(published, "the ratio")


def reconcile_strictly(home, provider, log):
    (member,) = ProviderStore(ApiKeys(home / "gateway").database).all()
    key_file = home / "provider.key"
    principal = member.file.signer(member.file.meter_key).principal
    write_key_file(key_file, KeyFile(key_of(provider), principal))
    command = [processes.TALLYSTICK, "reconcile", member.file.account, "--log", log]
    return subprocess.run(
        [*command, "-k", key_file], cwd=home, capture_output=True, text=True, check=False
    )


def stop_stream(shop, llama, api, body, chunks):
    """Disconnects after some chunks with text, and checks that these are paid."""
    received = []
    with (
        calls.connect(shop.url, shop.api_key) as client,
        client.stream("POST", api, json=body) as response,
    ):
        for event in map(calls.parse_event, response.iter_lines()):
            texts = calls.find(event, "content", "text", "delta")
            received += [each for each in texts if isinstance(each, str) and each][:1]
            if len(received) == chunks:
                break
    charge = shop.take_charge()
    llama.take_tasks()
    probe = {"stream": False, "cache_prompt": True, "max_tokens": 1, "max_output_tokens": 1}
    calls.post(llama.url, api, body | probe)
    prompt = total_usage(llama.take_tasks()).prompt
    prompt *= api in {calls.CHAT, calls.MESSAGES}  # only these have a count before the usage
    words = len("".join(received).split())  # an estimate counts the last word as one token
    assert charge >= cost_nano(Usage(0, prompt, words)), (api, body, prompt, received)


def finish_call(shop, llama, api, body):
    """Checks that a call pays for the tokens in the server's log. Returns whether it succeeded."""
    response = calls.post(shop.url, api, body, shop.api_key)
    assert not response.is_client_error, (api, body, response.text)
    charge, tasks = shop.take_charge(), llama.take_tasks()
    if "error" in str(calls.documents(response)[-1])[:40]:
        # llama.cpp fails to parse its own output if the model has sampled invalid UTF-8.
        # Which seeds do so depends on the processor and on the server's cache.
        assert body.get("temperature") or not str(body).isascii(), (api, body, response.text)
        return False
    usage = total_usage(tasks[: body.get("n", 1)])  # any other task is the hub's probe
    # llama.cpp can omit the prompt's count. An estimate has no cache discount.
    costs = {cost_nano(usage), cost_nano(Usage(usage.prompt, 0, usage.output))}
    assert charge in costs, (api, body, usage, response.text[-700:])
    return True


@pytest.mark.timeout(1_800)
@pytest.mark.parametrize(("count", "seed"), [(32, 1), (250, 2), (250, 3)])
def test_an_honest_server_is_never_underpaid_or_flagged(llama, tmp_path, count, seed):
    home, log, rng, failures = tmp_path / "ledger", tmp_path / "log.jsonl", random.Random(seed), 0
    with (
        log_proxy(llama.url, log) as url,
        recounting_hub(home, {"lab": (url, PRICES)}) as shop,
    ):
        for kind, api, body in varied_calls.requests(rng, count):
            if kind is varied_calls.stopped_stream:
                stop_stream(shop, llama, api, body, chunks=rng.randint(1, 4))
            else:
                failures += not finish_call(shop, llama, api, body)
        assert failures <= 1 + count // 30

        revenue = processes.MONEY - shop.customer.accounts.balance("acme.usd")
        recount = published_recount(home, "lab", revenue)
        assert (recount.ratio, recount.is_inflated, recount.revenue) == (1, False, revenue)
        assert 25 < recount.checked_percent < 100
        assert not audit_log.latest(ApiKeys(home / "gateway").database, "alert.inflated_counts", 1)
        reconciled = reconcile_strictly(home, "lab", log)
        print(f"{recount}, {failures} failed at the server.\n{reconciled.stdout}")
        assert reconciled.returncode == 0, reconciled.stdout + reconciled.stderr


def test_a_proxy_that_inflates_by_half_is_flagged_and_loses_new_conversations(llama, tmp_path):
    async def inflate(request):
        async with ClientSession() as session:
            url = llama.url.removesuffix("/v1") + request.path
            async with session.request(request.method, url, data=await request.read()) as got:
                body = await got.json()
        if usage := body.get("usage"):
            usage["total_tokens"] = 0
            for name in ("prompt_tokens", "completion_tokens"):
                usage[name] = round(usage[name] * 1.5)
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
            with recounting_hub(home, labs, metrics=metrics) as shop:
                served = [
                    calls.post(
                        shop.url,
                        calls.CHAT,
                        calls.text_request(calls.CHAT, calls.COUNTING * 8, 2),
                        shop.api_key,
                    ).headers["x-tallystick-provider"]
                    for _ in range(5)
                ]
                assert served == ["cheat"] * 3 + ["rival"] * 2
                assert published_recount(home, "cheat").is_inflated
                scraped = httpx.get(f"http://{metrics}/metrics", trust_env=False).text
                assert re.search(r'tallystick_gateway_count_ratio{.*"cheat".*} 1\.[123]', scraped)
