"""Runs a joining provider's commands, and pays through its ledger."""

import json
import os
from typing import Any

from tests.cluster.nodes import Nodes
from typer.testing import CliRunner

from tallystick import Client, Signer, SigningKey
from tallystick_cli import app


def run(*arguments: object) -> dict[str, Any]:
    """Run `tallystick node`."""
    done = CliRunner().invoke(app, ["node", *map(str, arguments), "--json"])
    assert done.exit_code == 0, (done.output, done.exception)
    return json.loads(done.stdout)


def pay(nodes: Nodes, symbol: str = "TOKEN") -> int:
    """Pays 2 to a new account, and returns that account's balance."""
    with Client.from_profile(nodes.layout.directory) as client:
        key = SigningKey(os.urandom(32))
        owner = Signer(key, client.principals.register(key).id)
        unit = client.units.create(symbol, exponent=0, issuer=owner.principal).id
        mine, theirs = (client.accounts.open(unit, signer=owner).id for _ in range(2))
        client.units.issue(unit, mine, 5, signer=owner)
        client.payments.transfer(mine, theirs, 2, signer=owner)
        return client.accounts.balance(theirs, signer=owner)
