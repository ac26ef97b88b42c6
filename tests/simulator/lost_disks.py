"""Helpers that lose a node's disk and recover it as `tallystick node recover` does."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable, Collection
from dataclasses import replace
from functools import partial

from tests.simulator.disk import Image
from tests.simulator.machine import wall_clock_ns
from tests.simulator.node import SimNode, database_on

from tallystick_admin.node_recovery import (
    ANSWER_TIMEOUT_S,
    NEW_INCARNATION_FILE,
    PeerUnreachableError,
    announce_recovery,
    draft_statement,
    finish_recovery,
)
from tallystick_ledger.governance.node_recovery import SignedRecovery
from tallystick_node.errors import RecoveryRefusedError
from tallystick_node.peers.identity import INCARNATION_BYTES


def lose_disk(node: SimNode) -> Callable[[], None]:
    """Destroys all of a node's data except its keys. Returns a function that restores the disk."""
    node.crash(loses_all=True)
    image, identity = node.disk.copy(), node.identity
    lost = node.directory.with_suffix(f".{identity.incarnation.hex()}")
    node.directory.rename(lost)
    node.disk.put_back(Image({}))
    node.simulation.checks.was_put_back(node)
    incarnation = node.simulation.chance.randbytes(INCARNATION_BYTES)
    node.identity = replace(identity, incarnation=incarnation)

    def find() -> None:
        node.kill()
        shutil.rmtree(node.directory, ignore_errors=True)
        lost.rename(node.directory)
        node.disk.put_back(image)
        node.identity = identity
        node.simulation.checks.was_put_back(node)
        node.start()

    return find


async def sign(node: SimNode, lost: Collection[int] = ()) -> SignedRecovery:
    """Returns the operator's signed recovery for a node. `lost` lists other lost nodes."""
    now_ns = wall_clock_ns(node.simulation.loop)
    others, ask = _others(node, lost), partial(_ask, node)
    recovery, _ = await draft_statement(node.identity, others, ask, now_ns, lost=lost)
    return SignedRecovery(recovery).signed_by(node.simulation.ledger.operator)


async def come_back(node: SimNode, lost: Collection[int] = ()) -> None:
    """Recovers the node with an empty disk, once the other nodes are running."""
    simulation = node.simulation
    await simulation.until(
        lambda: set(_others(node, lost)) <= simulation.switch.open.keys(), "the others"
    )
    signed = await sign(node, lost)
    standing = await announce_recovery(signed, _others(node, lost), partial(_ask, node))
    node.directory.mkdir()
    (node.directory / NEW_INCARNATION_FILE).touch()
    finish_recovery(
        node.directory, node.identity, signed, standing, database=database_on(node.disk)
    )
    node.start()


async def until_it_votes(node: SimNode) -> None:
    """Waits until a recovered node has caught up and votes again."""

    def votes() -> bool:
        return hasattr(node.node, "replica") and node.running.replica.eligibility.is_known_current()

    await node.simulation.until(votes, f"{node} votes again")


async def is_refused(work: Awaitable[object], why: str) -> bool:
    """Whether the other nodes reject the recovery for the reason `why`."""
    try:
        await work
    except RecoveryRefusedError as error:
        return why in str(error)
    return False


def _others(node: SimNode, lost: Collection[int]) -> list[int]:
    members = [each.raft_id for each in node.simulation.members]
    return [each for each in members if each not in {node.raft_id, *lost}]


async def _ask(node: SimNode, peer: int, request: bytes) -> bytes:
    """Implements `Ask` over the simulated network."""
    simulation, there = node.simulation, node.simulation[peer]
    answer: asyncio.Future[bytes] = simulation.loop.create_future()

    async def reply() -> None:
        links = simulation.switch.open[peer]
        try:
            found = await links.recoveries.handle_request(node.raft_id, request)
            simulation.loop.call_later(0.001, answer.set_result, found)
        except RecoveryRefusedError as error:
            simulation.loop.call_later(0.001, answer.set_exception, error)

    await simulation.sleep(simulation.network.round_trip_s)
    passes = simulation.network.passes
    if peer in simulation.switch.open and passes(node.raft_id, peer) and passes(peer, node.raft_id):
        there.do(lambda: simulation.loop.create_task(reply()))
    try:
        async with asyncio.timeout(ANSWER_TIMEOUT_S):
            return await answer
    except TimeoutError as error:
        raise PeerUnreachableError("no answer") from error
