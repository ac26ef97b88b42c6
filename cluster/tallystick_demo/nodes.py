"""Starts the nodes of a demo, waits until they agree, and stops them in any case.

Blocking calls run in threads, which the event loop waits for when it is interrupted. So no node is
started after the nodes were stopped.
"""

import asyncio
import signal
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final

from rich.markup import escape

from tallystick import AsyncClient
from tallystick_cluster.errors import DemoError, NodeFailedError, NotReadyError
from tallystick_cluster.interrupts import ENDING, handled_by
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import (
    log_tail,
    node_states,
    process_of,
    start_node,
    stop_nodes,
    wait_ready,
)
from tallystick_demo.console import Screen
from tallystick_demo.proofs import ReportedState

READY_TIMEOUT_S: Final = 60.0
# Waiting is cut into pieces, so that Ctrl-C is not kept waiting.
READY_PIECE_S: Final = 1.0
AGREE_TIMEOUT_S: Final = 60.0
POLL_S: Final = 0.1


@asynccontextmanager
async def led(layout: ClusterLayout, screen: Screen) -> AsyncIterator[AsyncClient]:
    """Starts all nodes; when they have a leader, yields a client that signs as the operator.

    Raises:
        NotReadyError: They have none within `READY_TIMEOUT_S`.
        NodeFailedError: One of them ended.
    """
    with timed(screen, f"{len(layout.nodes)} nodes with mutual TLS run and have a leader"):
        for node in layout.nodes:
            await asyncio.to_thread(start_node, layout, node.raft_id)
        deadline_s = time.monotonic() + READY_TIMEOUT_S
        while True:
            try:
                await asyncio.to_thread(wait_ready, layout, READY_PIECE_S)
            except NotReadyError:
                if time.monotonic() > deadline_s:
                    raise
            else:
                break
    async with AsyncClient(
        layout.endpoints, layout.genesis, tls=layout.ca_pem, signer=layout.operator_key
    ) as client:
        yield client


@contextmanager
def first_failure() -> Iterator[None]:
    """Raises the first error of a group of tasks by itself: the others follow from it."""
    try:
        yield
    except ExceptionGroup as failed:
        error: Exception = failed
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        raise error from None


async def agreed(layout: ClusterLayout) -> list[ReportedState]:
    """Waits until all nodes report one sequence number; returns what each says of its state then.

    Raises:
        DemoError: They do not within `AGREE_TIMEOUT_S`.
        NodeFailedError: One of them does not run.
    """
    deadline_s = time.monotonic() + AGREE_TIMEOUT_S
    while time.monotonic() < deadline_s:
        states = await asyncio.to_thread(node_states, layout, with_digest=True)
        gone = [str(each.raft_id) for each in states if each.pid is None]
        if gone:
            raise NodeFailedError(f"of the nodes, {' and '.join(gone)} ended before the demo did")
        told = [
            ReportedState(each.raft_id, each.status.next_sequence, each.status.state_digest)
            for each in states
            if each.status is not None
        ]
        if len(told) == len(layout.nodes) and len({each.next_sequence for each in told}) == 1:
            return told
        await asyncio.sleep(POLL_S)
    raise DemoError(f"the nodes did not reach one sequence number within {AGREE_TIMEOUT_S:.0f} s")


@contextmanager
def timed(screen: Screen, text: str) -> Iterator[None]:
    """Prints what a block did and how long it took, when it ends."""
    started_s = time.monotonic()
    yield
    screen.step(text, time.monotonic() - started_s)


@contextmanager
def nodes_stopped(layout: ClusterLayout, screen: Screen) -> Iterator[None]:
    """Stops the nodes at the end, also when a demo is interrupted, and not to be interrupted.

    If it fails, the ends of the logs of nodes that died say why.
    """
    try:
        yield
    except Exception:
        for node in layout.nodes:
            if process_of(layout, node.raft_id) is None:
                screen.line(f"node {node.raft_id} does not run; the end of its log:")
                screen.line(escape(log_tail(layout, node.raft_id)))
        raise
    finally:
        with (
            handled_by(signal.SIG_IGN, signal.SIGINT, *ENDING),
            timed(screen, "nodes stopped in good order"),
        ):
            stop_nodes(layout)
