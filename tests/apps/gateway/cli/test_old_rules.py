"""A gateway does not start on rules that lack what it needs."""

from functools import partial

import pytest
from tests.apps.gateway.cli import parties
from tests.apps.gateway.cli.parties import at  # noqa: F401 - fixtures
from tests.cli.commands.command_line import run  # noqa: F401 - fixtures
from tests.client.fake_node import make_genesis

from tallystick import ConfigurationError
from tallystick_gateway import Gateway, Settings

# ruff: noqa: F811 - fixtures


@pytest.fixture(autouse=True)
def rules_version_2(monkeypatch):
    genesis = make_genesis(rules_version=2)
    monkeypatch.setattr(parties, "cluster_in", partial(parties.cluster_in, genesis=genesis))


async def test_the_refusal_names_the_upgrade(at):
    with pytest.raises(ConfigurationError) as refused:
        async with Gateway(Settings.load(at.root / "hub/gateway")):
            pass
    assert "`tallystick rules upgrade`" in refused.value.advice
