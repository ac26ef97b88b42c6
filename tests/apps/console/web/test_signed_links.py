"""A provider logs in with its own key."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from tests.apps.gateway.store.sample_teams import keys, provider_file

from tallystick import AccessDenied, Client, KeyStatus, Scope, SigningKey
from tallystick_console.web.signed_links import redeem_link, sign_link
from tallystick_gateway.store.logins import Login, Role
from tallystick_gateway.store.providers import ProviderStore

__all__ = ["keys"]  # a fixture
URL, LAB, OWNER = "https://hub.test", provider_file("lab"), SigningKey(b"o" * 32)
ROW = {"principal": bytes.fromhex(LAB.principal), "scope": Scope.OWNER, "status": KeyStatus.ACTIVE}


def ledger(time_s=1_000, ledger_id=b"l", **changes):
    rows = {OWNER.public_key: SimpleNamespace(**ROW | {"until_ns": 0} | changes)}
    read = SimpleNamespace(get=lambda _, wanted, **__: map(rows.get, wanted))
    return SimpleNamespace(now_ns=lambda: time_s * 10**9, ledger_id=ledger_id, rows=read)


def link(time_s=1_000, url=URL, key=OWNER, **changes):
    return sign_link(ledger(time_s), url, LAB.model_copy(update=changes), key).partition("#")[2]


def test_a_link_needs_an_active_owner_key_and_works_once_at_one_hub_for_five_minutes(keys):
    def redeem(secret, client=None):
        return redeem_link(client or ledger(), keys.database, URL, secret)

    ProviderStore(keys.database).add(provider_file("gone"))
    left = ledger()
    left.rows.get = Mock(side_effect=AccessDenied("The provider has left."))
    for client in (
        left,
        ledger(ledger_id=b"other"),
        ledger(principal=b"other"),
        ledger(scope=Scope.METER),
        ledger(status=KeyStatus.REVOKED),
        ledger(until_ns=1_000 * 10**9),
    ):
        assert redeem(link(), client) is None
    for secret in (
        "signed.",
        link(700),
        link(1_060),
        link(700).replace(".700", ".999", 1),
        link(url="https://other.test"),
        link(key=SigningKey(b"x" * 32)),
        link(meter_key="0" * 64),
        link(account="f" * 32).replace("f" * 32, LAB.account),
    ):
        assert redeem(secret) is None
    login = Login(Role.PROVIDER, LAB.account)
    assert [redeem(link(x)) for x in (701, 701, 1_059, 1_000)] == [login, None, login, None]
    ProviderStore(keys.database).remove("lab")
    assert redeem(link(2_000), ledger(2_000)) is None


@pytest.mark.extended
def test_a_signed_link_logs_its_provider_in_once(shop):
    lab = shop.hub.labs["lab-a"]
    with Client.from_profile(shop.hub.home) as client:
        link = sign_link(client, shop.origin, lab.file, lab.owner.key)
    assert "lab-a" in shop.visit(link).page("/calls")
    assert shop.visit().post("/login", secret=link).status_code == 401
