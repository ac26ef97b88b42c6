"""Starts, monitors and stops the local nodes of a demo.

Blocking calls run in threads that the event loop joins when it is interrupted, so no node can start
after the nodes have been stopped.
"""

import asyncio
import signal
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final

from rich.markup import escape

from tallystick import AsyncClient
from tallystick_admin.errors import NodeFailedError, NotReadyError
from tallystick_cluster.errors import DemoError
from tallystick_cluster.interrupts import ending_signals, signal_handler
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import (
    log_tail,
    no_leader_error,
    node_states,
    process_of,
    start_node,
    stop_nodes,
    wait_ready,
)
from tallystick_demo.console import Screen
from tallystick_demo.log_checks import ReportedState

READY_TIMEOUT_S: Final = 60.0
# Wait in short intervals so that Ctrl-C takes effect promptly.
READY_POLL_S: Final = 1.0
AGREE_TIMEOUT_S: Final = 60.0
POLL_S: Final = 0.1


@asynccontextmanager
async def running_cluster(layout: ClusterLayout, screen: Screen) -> AsyncIterator[AsyncClient]:
    """Starts the nodes, waits for a leader and yields an operator client.

    Raises:
        NotReadyError: No leader was elected within `READY_TIMEOUT_S`.
        NodeFailedError: A node exited.
    """
    with timed(screen, f"{len(layout.nodes)} nodes started with mutual TLS and elected a leader"):
        for node in layout.nodes:
            await asyncio.to_thread(start_node, layout, node.raft_id)
        deadline_s = time.monotonic() + READY_TIMEOUT_S
        while True:
            try:
                await asyncio.to_thread(wait_ready, layout, READY_POLL_S)
            except NotReadyError:
                if time.monotonic() > deadline_s:
                    raise no_leader_error(layout, READY_TIMEOUT_S) from None
            else:
                break
    async with AsyncClient(
        layout.endpoints, layout.genesis, tls=layout.ca_pem, signer=layout.operator_key
    ) as client:
        yield client


@contextmanager
def raise_first_failure() -> Iterator[None]:
    """Re-raises only a task group's first exception, since later ones are its consequences."""
    try:
        yield
    except ExceptionGroup as failed:
        error: Exception = failed
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        raise error from None


async def wait_for_agreement(layout: ClusterLayout) -> list[ReportedState]:
    """Waits until all nodes reach the same sequence number and returns their states.

    Raises:
        DemoError: The nodes did not converge within `AGREE_TIMEOUT_S`.
        NodeFailedError: A node is not running.
    """
    deadline_s = time.monotonic() + AGREE_TIMEOUT_S
    while time.monotonic() < deadline_s:
        states = await asyncio.to_thread(node_states, layout, with_digest=True)
        gone = [str(each.raft_id) for each in states if each.pid is None]
        if gone:
            raise NodeFailedError(f"node {' and '.join(gone)} exited before the demo finished")
        told = [
            ReportedState(each.raft_id, each.status.next_sequence, each.status.state_digest)
            for each in states
            if each.status is not None
        ]
        if len(told) == len(layout.nodes) and len({each.next_sequence for each in told}) == 1:
            return told
        await asyncio.sleep(POLL_S)
    raise DemoError(
        f"timed out after {AGREE_TIMEOUT_S:.0f} s waiting for the nodes to reach the same "
        "sequence number"
    )


@contextmanager
def timed(screen: Screen, text: str) -> Iterator[None]:
    """Prints `text` with the elapsed time when the `with` statement's body completes."""
    started_s = time.monotonic()
    yield
    screen.step(text, time.monotonic() - started_s)


@contextmanager
def nodes_stopped(layout: ClusterLayout, screen: Screen) -> Iterator[None]:
    """Stops the nodes on exit. If an exception was raised, first prints the output of any node that
    died.

    Signals are ignored while the nodes are being stopped.
    """
    try:
        yield
    except Exception:
        for node in layout.nodes:
            if process_of(layout, node.raft_id) is None:
                screen.line(f"node {node.raft_id} is not running; last lines of its log:")
                screen.line(escape(log_tail(layout, node.raft_id)))
        raise
    finally:
        with (
            signal_handler(signal.SIG_IGN, signal.SIGINT, *ending_signals()),
            timed(screen, "nodes stopped cleanly"),
        ):
            stop_nodes(layout)
