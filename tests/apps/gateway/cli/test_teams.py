"""The commands for managed customers, and for teams that sign on their own machine."""

import re

import pytest
from tests.apps.gateway.cli.parties import at  # noqa: F401 - fixtures
from tests.cli.commands.command_line import run  # noqa: F401 - fixtures
from typer.testing import CliRunner

from tallystick import InvalidArgument, Scope, SigningKey
from tallystick_gateway import ApiKeys, Restrictions
from tallystick_gateway.cli import commands
from tallystick_gateway.cli.shared import SpendKeyFile

pytestmark = pytest.mark.extended

# ruff: noqa: F811 - fixtures
AUTHORIZE = "gateway authorize ../hub/lab.invitation.json"


def budgets(team) -> dict[str, dict[str, str]]:
    found = {x["member"]: x["budget"] for x in team["members"]} | {"": team["limit"]}
    return {name: {x: y["amount"] for x, y in each.items()} for name, each in found.items()}


def test_managed_customer_from_its_first_key_to_its_recovery(at):
    added = at("hub", "gateway add-customer 市场部 --managed --monthly 9USD --contact li@x.cn")
    name = added["name"]
    at("hub", f"issue {name}.USD 10USD -k shop")
    at("hub", "gateway new-key bot --customer 市场部 --daily 1USD")
    (at.root / "hub/team.csv").write_text("email;total\nann@x.org;2,5\n")
    assert at("hub", f"gateway customer import {name} team.csv")["members"][0]["api_key"]
    assert "already a member" in at("hub", f"gateway customer import {name} team.csv", 6)
    team = at("hub", f"gateway customer budget {name} --member bot --daily none --monthly 3USD")
    assert budgets(team) == {
        "": {"monthly": "9.00"},
        "*": {},
        "bot": {"monthly": "3.00"},
        "ann@x.org": {"total": "2.50"},
    }
    at("hub", f"gateway new-key webui --customer {name} --monthly none")
    assert at("hub", "gateway restrict webui --acts-for header:X-A")["acts_for"] == "header:x-a"
    at("hub", "gateway revoke webui")
    at("hub", f"gateway customer remove {name} --member ann@x.org")
    assert at("hub", "gateway revoke bot")["warning"] is None
    assert "replace-key" in at("hub", f"gateway revoke {name}")["warning"]
    at("hub", f"gateway new-key {name} --customer {name} --lead")
    assert ApiKeys("gateway").get(name).is_lead
    assert at("hub", f"gateway customer replace-key {name}")["warning"] is None
    ApiKeys("gateway").restrict(name, Restrictions(expires_at=1))
    assert "--expires" in at("hub", f"gateway customer replace-key {name}")["warning"]
    assert at("hub", f"gateway customer debit {name} --id 1 --amount 4USD")["amount"] == "4.00"
    at("hub", "gateway custody export old.txt")
    assert "already exists" in at("hub", "gateway custody rotate old.txt", 6)
    assert at("hub", "gateway custody rotate new.txt")["replaced"] == 1
    for file in (*(at.root / "hub/gateway").glob("gateway.db*"), at.root / "hub/gateway/secret"):
        file.unlink()
    assert at("hub", "gateway custody recover old.txt --gap 5")["customers"] == []
    (found,) = at("hub", "gateway custody recover new.txt --gap 5")["customers"]
    assert (found["account"], found["available"]) == (added["account"], "6.00 USD")
    with at.client("hub") as client:
        code = at("own", f"gateway takeover-code {client.ledger_id.hex()}{added['principal']}")
    done = at("hub", f"gateway customer approve-takeover {found['name']} {code['code']}")
    assert not done["is_managed"]
    assert at("hub", f"account show {name}.USD -k ../own/owner.key")


def test_member_cannot_pay_with_another_customers_spend_key(at):
    at("hub", "gateway add-customer other --monthly 9USD")
    at("lab", f"{AUTHORIZE} --member ann --monthly 2USD")
    refusal = at("hub", "gateway new-key ann --customer other --spend-key ../lab/ann.spend.json", 6)
    assert "does not belong to other" in refusal
    assert [key.name for key in ApiKeys("gateway").all()] == ["other"]


def test_unmanaged_team_signs_on_its_own_machine(at):
    at("lab", f"{AUTHORIZE} --daily 5USD")
    at("hub", "gateway add-customer lab --spend-key ../lab/lab.spend.json")
    assert "does not hold" in at("hub", "gateway new-key ann --customer lab --daily 1USD", 6)
    at("lab", f"{AUTHORIZE} --team --monthly 20USD")
    at("lab", f"{AUTHORIZE} --member ann --monthly 2USD")
    at("hub", "gateway new-key ann --customer lab --lead --spend-key ../lab/ann.spend.json")
    at("lab", f"{AUTHORIZE} --member ann --monthly 3USD")
    team = at("hub", "gateway customer show lab")
    assert budgets(team) == {
        "": {"monthly": "20.00"},
        "lab": {"daily": "5.00"},
        "ann": {"monthly": "3.00"},
    }
    with at.client("hub") as client:
        for name in ("lab", "ann"):
            levels = client.limits.of_key(signer=ApiKeys("gateway").payer_of(name).signer)
            assert {*levels.values()} == {0, 1}


def test_authorize_changes_the_existing_limit_after_a_takeover(at):
    added = at("hub", "gateway add-customer firm --managed --monthly 50USD --daily none")
    with at.client("hub") as client:
        code = at("own", f"gateway takeover-code {client.ledger_id.hex()}{added['principal']}")
    at("hub", f"gateway customer approve-takeover firm {code['code']}")
    at("hub", "gateway invite firm --existing")
    at("own", "gateway authorize ../hub/firm.invitation.json -k owner.key --team --monthly 3USD")
    team = at("hub", "gateway customer show firm")
    assert (budgets(team)[""], team["uncovered"]) == ({"monthly": "3.00"}, [])


def test_authorize_names_a_key_that_its_advice_then_covers(at):
    at("lab", f"{AUTHORIZE} --daily 5USD")
    with at.client("lab") as client:
        client.keys.add(parent := SigningKey(b"p" * 32), Scope.SPEND)
        spender = SpendKeyFile.load(at.root / "lab/lab.spend.json").signer.public_key
        client.keys.delegate(spender, parent.public_key)
    line = f"{AUTHORIZE} --team --monthly 20USD"
    assert at("lab", line)["uncovered"] == ["lab"]
    printed = " ".join(CliRunner().invoke(commands.app, line.split()[1:]).stdout.split())
    at("lab", re.search("`tallystick (key delegate .*)`", printed)[1])
    assert at("lab", line)["uncovered"] == []


def test_a_budget_without_a_unit_is_refused(at):
    at("hub", "gateway keys")
    done = CliRunner().invoke(commands.app, ["add-customer", "firm", "--managed", "--monthly=500"])
    assert isinstance(done.exception, InvalidArgument)
    assert "0.0000005 USD" in done.exception.advice
    at("hub", "gateway add-customer firm --managed --monthly 500USD")
    assert budgets(at("hub", "gateway customer show firm"))[""] == {"monthly": "500.00"}


def test_revoke_works_from_any_folder_and_can_be_repeated(at):
    at("hub", "gateway add-customer firm --daily 5USD")
    for _ in range(2):
        assert "no API key left" in at("far", "gateway revoke firm --dir ../hub/gateway")["warning"]
