"""A key from `gateway authorize` spends its budget in the gateway's unit, and in no other."""

from functools import partial

import pytest
from tests.apps.gateway.cli import parties
from tests.apps.gateway.cli.parties import at  # noqa: F401 - fixtures
from tests.cli.commands.command_line import run  # noqa: F401 - fixtures
from tests.client.fake_node import make_genesis

from tallystick import LimitExceeded
from tallystick_gateway.cli.shared import SpendKeyFile

# ruff: noqa: F811 - fixtures
AUTHORIZE = "gateway authorize ../hub/lab.invitation.json --member ann --monthly 2USD"


@pytest.fixture(autouse=True, params=[5, pytest.param(3, marks=pytest.mark.thorough)])
def rules_version(request, monkeypatch):
    genesis = make_genesis(rules_version=request.param)
    monkeypatch.setattr(parties, "cluster_in", partial(parties.cluster_in, genesis=genesis))


def test_a_member_of_a_team_without_a_budget_and_with_two_units(at):
    at("lab", AUTHORIZE)
    at("hub", "unit new EUR --issuer shop")
    with at.client("hub", key="shop") as shop, at.client("lab") as lab:
        units = [shop.units.get(symbol).unit for symbol in ("USD", "EUR")]
        payees = [shop.accounts.open(unit).id for unit in units]
        file = SpendKeyFile.load(at.root / "lab/ann.spend.json")
        payers = [bytes.fromhex(file.account), lab.accounts.open(units[1]).id]
        for unit, payer in zip(units, payers, strict=True):
            shop.units.issue(unit, payer, 9 * 10**9)
        at("lab", AUTHORIZE)

        pay = partial(lab.payments.transfer, signer=file.signer)
        assert pay(payers[0], payees[0], 2 * 10**9).ok
        for payer, payee in zip(payers, payees, strict=True):
            with pytest.raises(LimitExceeded):
                pay(payer, payee, 1)
