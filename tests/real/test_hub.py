"""llama-server as one provider of a hub, behind a cheaper provider that is down."""

import socket

import pytest
from tests.gateway import processes
from tests.real import calls
from tests.real.llama import total_usage
from tests.real.shop import MAX_OUTPUT, PRICES, Shop, cost_nano

from tallystick import Client, Signer, SigningKey
from tallystick_gateway import ApiKeys, Route, issue_api_key, open_gateway
from tallystick_gateway.hub.joining import join_hub
from tallystick_gateway.store.providers import ProviderStore

pytestmark = pytest.mark.real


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
