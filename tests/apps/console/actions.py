"""What sellers and sponsors do to set up a test of the console."""

import re
from decimal import Decimal

from tests.apps.console.browsing import text

from tallystick_gateway.store import customers


def sell(seller, vendor, name, **changes):
    row = {"model": "large", "name": name, "max_output": 9, "input": 1, "output": 2} | changes
    return seller.post("/servers/sell", server=vendor.url, **{f"{x}-0": row[x] for x in row})


def secrets(response) -> list[str]:
    assert response.status_code == 200, text(response.text)
    return re.findall(r"sk-tally-\w+", response.text)


def add_customer(shop, name: str, **limit):
    seller = shop.staff("seller")
    (key,) = secrets(seller.post("/customers", name=name, **limit))
    path = f"/customers/{customers.get(shop.keys.database, name).account}"
    for outcome in ("saved", "repeated"):
        assert (
            seller.post(f"{path}/credit", amount="1", id=path).headers["location"].endswith(outcome)
        )
    return seller, path, key


def give_grant(shop, name, amount, ratio):
    client, sponsor = shop.hub.client, shop.hub.issuer
    pool = shop.run(client.accounts.open("USD", signer=sponsor)).id
    shop.run(client.units.issue("USD", pool, amount, signer=sponsor))
    terms = {"ratio": Decimal(ratio), "ends_in_s": 3_600, "signer": sponsor}
    shop.run(client.grants.make(pool, shop.owners[name].principal, amount, **terms))
