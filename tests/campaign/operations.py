"""Runs operator actions in random order on a loaded cluster (operator_actions.py).

The actions are drawn like cards from a shuffled deck, so each round of ten has nearly all of them.
After each action, four things must work:

1. A new backup restores, with the saved keys, and has every payment acknowledged before it began.
2. A destroyed node is recovered from its saved keys.
3. The client that has been running from the start can pay. Nobody updates its profile.
4. A new client can pay from behind NAT, where it cannot reach the addresses that nodes advertise.

Payments pause only for a restore, which by design loses whatever follows the backup. At the end,
every node's log must have each acknowledged payment exactly once.
"""

import asyncio
import logging
import random
import shutil
import socket
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from unittest import mock

from tests.campaign.acknowledgements import AcknowledgementLog, compare
from tests.campaign.clients import SdkClient, under_load
from tests.campaign.operator_actions import ACTIONS, Operator
from tests.campaign.run import settle
from tests.client.relay import Relay
from tests.cluster.random_transfers import RandomTransfers, setup_traffic

from tallystick.profile import FILE_NAME, write_profile
from tallystick.transport import nodes
from tallystick_cluster.layout import CLUSTER_FILE, ClusterLayout
from tallystick_cluster.manage import stop_nodes
from tallystick_demo.log_replay import replay_nodes

_log = logging.getLogger(__name__)

WORKERS: Final = 2
# About five payments a second: every check replays the whole log, so more would slow the run.
THINK_S: Final = 0.8
# The running client's payments after each action.
BETWEEN: Final = 2
# Generous, because it only bounds a hang.
STEP_TIMEOUT_S: Final = 280.0

# The only addresses that the current task can reach, or None for all.
_reachable: ContextVar[Sequence[str] | None] = ContextVar("reachable", default=None)


@dataclass(frozen=True, slots=True)
class Result:
    """How often each action ran, the acknowledged payments, and the faults in the final logs."""

    actions: dict[str, int]
    acknowledged: int
    faults: list[str]


def run_operations(
    directory: Path,
    *,
    count: int,
    seed: int = 1,
    deck: Sequence[str] = ACTIONS,
    operator: Operator | None = None,
) -> Result:
    """Creates a cluster in `directory`, and runs `count` actions from `deck` on it.

    Raises:
        Exception: An action or a check failed.
    """
    generator, witness = random.Random(seed), AcknowledgementLog()
    operator = operator or Operator(directory, generator)
    try:
        operator.start()
        with _network():
            done = asyncio.run(_operate(operator, witness, _draw(deck, count, seed), seed))
        digest = settle(operator.layout)
    finally:
        if (operator.home / CLUSTER_FILE).exists():
            stop_nodes(operator.layout)
    faults = compare(replay_nodes(operator.layout), witness, digest) + witness.contradictions
    faults += [f"{number} were rejected: {code}" for code, number in witness.refused.items()]
    return Result(dict(done), witness.count, faults)


def _draw(deck: Sequence[str], count: int, seed: int) -> list[str]:
    generator = random.Random(seed)
    return [each for _ in range(count) for each in generator.sample(deck, len(deck))][:count]


async def _operate(
    operator: Operator, witness: AcknowledgementLog, actions: Sequence[str], seed: int
) -> Counter[str]:
    layout, done = operator.layout, Counter[str]()
    traffic = await asyncio.to_thread(setup_traffic, layout)
    profile = _profile(layout, "running-client", layout.endpoints)
    running = SdkClient(layout, traffic, witness, profile)
    try:
        for number, drawn in enumerate(actions):
            action, began_s = operator.possible(drawn), time.monotonic()
            async with asyncio.timeout(STEP_TIMEOUT_S):
                await asyncio.to_thread(operator.prepare)
                if action == "restore":
                    await asyncio.to_thread(operator.restore)
                async with under_load(
                    running, traffic, witness, workers=WORKERS, seed=seed + number
                ) as load:
                    load.think_s = THINK_S
                    if action != "restore":
                        await asyncio.to_thread(getattr(operator, action))
                    await _check(operator, traffic, witness)
            done[action] += 1
            _log.info(
                "%d: %s and its checks, %.0f s", number + 1, action, time.monotonic() - began_s
            )
    finally:
        await running.close()
    return done


async def _check(operator: Operator, traffic: RandomTransfers, witness: AcknowledgementLog) -> None:
    acknowledged = dict(witness.told)
    restored = await asyncio.to_thread(operator.restore_elsewhere)
    lost = [each for each, told in acknowledged.items() if restored.executed.get(each) != [told]]
    assert not lost, f"a restored backup lacks {len(lost)} acknowledged payments"
    assert not restored.violations
    await asyncio.to_thread(operator.recover)
    await witness.more(BETWEEN)
    await asyncio.create_task(_pay_from_outside(operator.layout, traffic, witness))


async def _pay_from_outside(
    layout: ClusterLayout, traffic: RandomTransfers, witness: AcknowledgementLog
) -> None:
    """Pays with a new client that reaches the nodes only through mapped ports."""
    async with AsyncExitStack() as stack:
        mapped = [
            (await stack.enter_async_context(Relay(each))).address for each in layout.endpoints
        ]
        _reachable.set(mapped)
        client = SdkClient(layout, traffic, witness, _profile(layout, "new-client", mapped))
        stack.push_async_callback(client.close)
        assert await client.decide(traffic.envelope(random.Random(witness.count)), witness.newest)


@contextmanager
def _network() -> Iterator[None]:
    """Sends the SDK's connections to a closed port if their address is not in `_reachable`."""
    dial = nodes.dial
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))

        def route(address: str, *arguments: object) -> object:
            allowed = _reachable.get()
            is_reachable = allowed is None or address in allowed
            return dial(
                address if is_reachable else f"127.0.0.1:{closed.getsockname()[1]}", *arguments
            )

        with mock.patch.object(nodes, "dial", route):
            yield


def _profile(layout: ClusterLayout, name: str, endpoints: Sequence[str]) -> Path:
    """Writes a new profile with the ledger's genesis and its current CA."""
    directory = layout.directory.parent / name
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    for each in ("ca.pem", "genesis.bin"):
        shutil.copy(layout.directory / each, directory)
    write_profile(directory / FILE_NAME, endpoints=tuple(endpoints))
    return directory / FILE_NAME
