"""Creates the initial ledger for simulations (see ledger.py)."""

import atexit
import shutil
from functools import cache

from tests.simulator.ledger import FUNDS, PARTIES, Founded, Party, _seed, make_ledger, scratch
from tests.simulator.simulation import Simulation

from tallystick import Signer
from tallystick_ledger.signing.keys import SigningKey


@cache
def found(node_count: int, newcomers: int = 0, rules_version: int = 1) -> Founded:
    """Creates the initial ledger deterministically.

    Args:
        node_count: The number of initial nodes.
        newcomers: The number of nodes that can join later.
        rules_version: The version in the genesis.
    """
    ledger = make_ledger(node_count, newcomers, rules_version)
    simulation = Simulation(0, ledger)
    kept = scratch()
    atexit.register(shutil.rmtree, kept, ignore_errors=True)
    made: list[Founded] = []

    async def populate(simulation: Simulation) -> None:
        operator = simulation.client(ledger.operator)
        keys = [SigningKey(_seed("party", number)) for number in range(PARTIES)]
        signers = [Signer(key, (await operator.principals.register(key)).id) for key in keys]
        unit = (await operator.units.create("TOKEN", 0, signers[0].principal)).id
        parties = [
            Party(signer, (await operator.accounts.open(unit, signer=signer)).id)
            for signer in signers
        ]
        for party in parties:
            await operator.units.issue(unit, party.account, FUNDS, signer=signers[0])
        await simulation.sleep(1.0)
        for node in simulation.nodes.values():
            node.kill()
            shutil.copytree(node.directory, kept / str(node.raft_id))
        images = {raft_id: node.disk.copy() for raft_id, node in simulation.nodes.items()}
        files = {raft_id: kept / str(raft_id) for raft_id in images}
        made.append(
            Founded(ledger, tuple(parties), unit, images, files, simulation.loop.time() + 1)
        )

    simulation.run(populate)
    return made[0]
