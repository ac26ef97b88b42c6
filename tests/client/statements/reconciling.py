"""A provider that runs `tallystick reconcile` against a hub."""

import pytest
from tests.client.statements.hub import Hub

from tallystick import Client
from tallystick_ledger import limits

RECONCILE = ("reconcile", "shop", "--log", "requests.jsonl", "-k", "bob")


@pytest.fixture
def hub(run, market, tmp_path, monkeypatch):  # noqa: ARG001 - the market has the accounts
    monkeypatch.setattr(limits, "MIN_NOTICE_NS", -(10**12))  # lets a card take effect at once
    with (
        Client.from_profile(tmp_path, key="alice") as customer,
        Client.from_profile(tmp_path, key="bob") as provider,
    ):
        made = Hub(tmp_path, customer, provider, customer)
        made.publish(notice_s=0.001)
        yield made


def found(ran):
    return {call["request_id"]: (call["status"], call["missing"]) for call in ran.json["calls"]}
