"""What commands put into the audit log, and names that a stranger may have chosen."""

import pytest
from tests.apps.gateway.cli.parties import at  # noqa: F401 - fixtures
from tests.cli.commands.command_line import run  # noqa: F401 - fixtures

from tallystick_gateway import ApiKeys
from tallystick_gateway.store import customers

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures


def test_an_invitation_by_command_is_recorded(at):
    (entry,) = at("hub", "gateway audit-log invited")["entries"]
    assert (entry["action"], entry["subject"]) == ("party.invited", "lab")
    assert entry["actor"].startswith("command:")


def test_a_customer_gets_no_credit_for_a_name_in_the_address_book(at):
    at("hub", "gateway add-customer acme --managed")
    at("hub", "gateway add-customer stranger --managed")
    database = ApiKeys("gateway").database
    stranger = customers.get(database, "stranger")
    for values in ({"name": "acme.USD"}, {"name": "lab"}, {"display_name": "shop"}):
        customers.update(database, stranger, "", **values)
        (name,) = values.values()
        assert "address book" in at("hub", f"top-up credit {name} 5USD --id 1", 2)
    assert "float" in at("hub", "top-up credit acme 5USD --id 1", 6)
