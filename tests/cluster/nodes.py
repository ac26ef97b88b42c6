"""Node processes owned by one test: start, freeze, break, kill, query and clean up."""

import asyncio
import json
import re
import shutil
import signal
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import grpc
from grpc import aio
from tests.campaign.acknowledgements import AcknowledgementLog, compare
from tests.campaign.clients import RawClient, under_load
from tests.campaign.run import settle
from tests.cluster.random_transfers import RandomTransfers

from tallystick import AsyncClient, Signer
from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_cluster.manage import LOG_FILE, ask_status, start_node, stop_nodes, wait_ready
from tallystick_cluster.raw_submission import submitter
from tallystick_demo.log_replay import replay_nodes
from tallystick_ledger.codes import Code
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.signing.keys import SigningKey
from tallystick_loadtests.hardware_probes import require_disk
from tallystick_node.config import NodeConfig
from tallystick_node.consensus.stale_replica import may_vote_again
from tallystick_node.peers.identity import (
    DATABASE_DIRECTORY,
    GENESIS_FILE,
    INCARNATION_FILE,
    NodeIdentity,
    initialise,
)
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2

if TYPE_CHECKING:
    import subprocess

WAIT_S = 60.0
POLL_S = 0.2  # polling three nodes takes a fifth of this in CPU time
CALL_TIMEOUT_S = 5.0
PATIENCE_S = 30.0

T = TypeVar("T")


class Nodes:
    """A cluster whose processes are children of this test."""

    def __init__(self, layout: ClusterLayout) -> None:
        self.layout = layout
        self.raft_ids = [node.raft_id for node in layout.nodes]
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._log_starts: dict[int, int] = {}

    # -- lifecycle -------------------------------------------------------------------------------

    def start(self, *raft_ids: int, env: dict[str, str] | None = None) -> None:
        """Starts the given nodes, or all nodes."""
        for raft_id in raft_ids or self.raft_ids:
            path = self.directory(raft_id) / LOG_FILE
            self._log_starts[raft_id] = path.stat().st_size if path.exists() else 0
            self._processes[raft_id] = start_node(self.layout, raft_id, extra_env=env)

    def signal(self, raft_id: int, number: signal.Signals) -> None:
        self._processes[raft_id].send_signal(number)

    def kill(self, *raft_ids: int) -> None:
        """Sends SIGKILL to the given nodes, or all nodes, and reaps them."""
        for raft_id in raft_ids or self.raft_ids:
            self.signal(raft_id, signal.SIGKILL)
        for raft_id in raft_ids or self.raft_ids:
            assert self.exit_code(raft_id) == -signal.SIGKILL

    def stop(self, *raft_ids: int) -> None:
        """Stops the given nodes, or all nodes, gracefully. Each must exit successfully."""
        for raft_id in raft_ids or self.raft_ids:
            self.signal(raft_id, signal.SIGTERM)
        for raft_id in raft_ids or self.raft_ids:
            assert self.exit_code(raft_id) == 0, self.log(raft_id)

    def exit_code(self, raft_id: int, timeout_s: float = WAIT_S) -> int:
        """Waits for the node's process to exit by itself, and returns its exit code."""
        return self._processes[raft_id].wait(timeout_s)

    def is_running(self, raft_id: int) -> bool:
        return self._processes[raft_id].poll() is None

    def pid(self, raft_id: int) -> int:
        return self._processes[raft_id].pid

    def put_away(self) -> None:
        """Stops any running nodes and removes the stores. Keeps the logs for debugging."""
        for process in self._processes.values():
            with suppress(ProcessLookupError):
                process.send_signal(signal.SIGCONT)
                process.kill()
            process.wait(WAIT_S)
        stop_nodes(self.layout)
        for raft_id in self.raft_ids:
            shutil.rmtree(self.directory(raft_id) / DATABASE_DIRECTORY, ignore_errors=True)

    # -- inspection ------------------------------------------------------------------------------

    def directory(self, raft_id: int) -> Path:
        return self.layout.node_directory(raft_id)

    def log(self, raft_id: int) -> str:
        """Returns the node's log output since its latest start."""
        content = (self.directory(raft_id) / LOG_FILE).read_bytes()
        return content[self._log_starts[raft_id] :].decode(errors="replace")

    def events(self, raft_id: int, event: str) -> list[dict[str, Any]]:
        """Events of this name in the node's log since its latest start."""
        lines = [line for line in self.log(raft_id).splitlines() if line.startswith("{")]
        return [found for line in lines if (found := json.loads(line))["event"] == event]

    def status(
        self, raft_id: int, *, with_digest: bool = False
    ) -> ledger_pb2.GetStatusResponse | None:
        """Returns the node's status, or None if it does not respond."""
        (address,) = [each.client for each in self.layout.nodes if each.raft_id == raft_id]
        return ask_status(self.layout, address, with_digest=with_digest, timeout_s=CALL_TIMEOUT_S)

    def must_say(self, raft_id: int) -> ledger_pb2.GetStatusResponse:
        answer = ask_status(self.layout, self.address(raft_id), timeout_s=PATIENCE_S)
        assert answer is not None, f"node {raft_id} does not answer"
        return answer

    def leader(self, *others: int) -> int:
        """Waits until one of the nodes (all by default) leads and the rest follow it."""
        asked = others or tuple(self.raft_ids)

        def agreed() -> int | None:
            statuses = [self.status(raft_id) for raft_id in asked]
            leaders = {each.leader.raft_id for each in statuses if each is not None}
            roles = [each.role for each in statuses if each is not None]
            if len(roles) == len(asked) and roles.count("leader") == 1 and len(leaders) == 1:
                return leaders.pop()
            return None

        return until(agreed, "one leader")

    def match_index(self, leader: int, peer: int) -> int:
        """Returns the leader's match index for the peer."""
        for each in self.must_say(leader).peers:
            if each.raft_id == peer:
                return each.match_index
        raise AssertionError(f"node {leader} knows no node {peer}")

    def ready(self) -> int:
        """Waits until all nodes are ready, and returns the leader."""
        return wait_ready(self.layout, WAIT_S)

    def ready_after_restore(self) -> None:
        """Also waits for each node's next periodic check, after which its directory no longer
        counts as a copy.
        """
        self.ready()
        directories = [self.directory(raft_id) for raft_id in self.raft_ids]
        until(lambda: all(map(may_vote_again, directories)), "no directory counts as a copy")

    def settled(self) -> bytes:
        """Waits until all nodes converge, and returns their state digest."""
        return settle(self.layout, WAIT_S)

    def submit(
        self, raft_id: int, message: bytes, timeout_s: float = PATIENCE_S
    ) -> wire.SubmitResponse:
        """Submits once to this specific node.

        Raises:
            grpc.RpcError: The node did not respond.
        """
        with self.channel(raft_id) as channel:
            return submitter(channel)(message, timeout=timeout_s)

    def order(self, raft_id: int, message: bytes) -> wire.SubmitResponse:
        """Submits to a leader. A new leader first returns NOT_LEADER, without committing
        anything.
        """

        def answered() -> wire.SubmitResponse | None:
            answer = self.submit(raft_id, message)
            code = int.from_bytes(answer.outcomes[:2], "little")
            return None if code == Code.NOT_LEADER else answer

        return until(answered, f"node {raft_id} takes messages")

    def client(self, raft_id: int, signer: Signer | SigningKey) -> AsyncClient:
        """Returns an SDK client for this node only, which keeps waiting for a slow response."""
        return AsyncClient(
            [self.address(raft_id)],
            self.layout.genesis,
            tls=self.layout.ca_pem,
            signer=signer,
            valid_for_s=1.0,  # within what any genesis allows
            attempt_timeout_s=PATIENCE_S,
        )

    @contextmanager
    def channel(self, raft_id: int) -> Iterator[grpc.Channel]:
        credentials = grpc.ssl_channel_credentials(self.layout.ca_pem)
        # Otherwise gRPC may reuse another channel's connection, even one that was just closed.
        options = [("grpc.use_local_subchannel_pool", 1)]
        with grpc.secure_channel(self.address(raft_id), credentials, options) as channel:
            yield channel

    def async_channel(self, raft_id: int) -> aio.Channel:
        credentials = grpc.ssl_channel_credentials(self.layout.ca_pem)
        return aio.secure_channel(self.address(raft_id), credentials)

    def address(self, raft_id: int) -> str:
        return next(each.client for each in self.layout.nodes if each.raft_id == raft_id)

    # -- common test steps -----------------------------------------------------------------------

    async def acknowledge(
        self,
        traffic: RandomTransfers,
        witness: AcknowledgementLog,
        count: int,
        *,
        workers: int = 16,
        seed: int = 1,
        also: Awaitable[None] | None = None,
    ) -> None:
        """Runs load until `count` more envelopes are acknowledged and none is in flight.

        Args:
            traffic: Generates the payments.
            witness: Records all responses.
            count: Minimum number of new acknowledgements.
            workers: Number of concurrent workers.
            seed: Seed for the payments.
            also: A concurrent action. The load lasts until it finishes.
        """
        client = RawClient(self.layout, witness)
        try:
            async with under_load(client, traffic, witness, workers=workers, seed=seed):
                await witness.more(count)
                if also is not None:
                    await also
        finally:
            await client.close()

    def faults(self, witness: AcknowledgementLog) -> list[str]:
        """Lets the nodes converge, stops them, and returns the faults found in their stores."""
        digest = self.settled()
        self.stop()
        found = compare(replay_nodes(self.layout), witness, digest) + witness.contradictions
        return found + [f"refused: {code}" for code in witness.refused]


def until(
    condition: Callable[[], T | None], what: str, timeout_s: float = WAIT_S, poll_s: float = POLL_S
) -> T:
    """Waits until a condition returns a truthy value, and returns it."""
    deadline_s = time.monotonic() + timeout_s
    while not (found := condition()):
        assert time.monotonic() < deadline_s, f"in vain: {what}"
        time.sleep(poll_s)
    return found


async def until_async(condition: Callable[[], T | None], what: str) -> T:
    """Like `until`, for use while a load is running."""
    return await asyncio.to_thread(until, condition, what)


def renew(layout: ClusterLayout, genesis: Genesis) -> None:
    """Gives a never-started cluster a new genesis with the same nodes."""
    content = genesis.encode()
    (layout.directory / GENESIS_FILE).write_bytes(content)
    for node in layout.nodes:
        directory = layout.node_directory(node.raft_id)
        forget(directory)
        initialise(directory, content, node.raft_id)


def forget(directory: Path) -> None:
    """Empties a node's directory, except for its keys and settings."""
    for name in (GENESIS_FILE, INCARNATION_FILE):
        (directory / name).unlink()
    shutil.rmtree(directory / DATABASE_DIRECTORY)


@contextmanager
def nodes_in(directory: Path, *, max_lifetime_ns: int | None = None) -> Iterator[Nodes]:
    """Creates a three-node cluster on a real disk, without starting it."""
    require_disk(directory)
    layout = create_cluster(directory / "cluster", node_count=3, now_ns=time.time_ns())
    if max_lifetime_ns is not None:
        genesis = replace(Genesis.decode(layout.genesis), max_lifetime_ns=max_lifetime_ns)
        renew(layout, genesis)
    nodes = Nodes(layout)
    try:
        yield nodes
    finally:
        nodes.put_away()


def without_entry(nodes: Nodes, raft_id: int, of: int) -> None:
    path = nodes.directory(raft_id) / "node.toml"
    path.write_text(re.sub(rf"\[nodes\.{of}\]\n.*\n.*\n", "", path.read_text()))


def is_connected(nodes: Nodes, raft_id: int, to: int) -> bool:
    status = nodes.status(raft_id)
    return status is not None and any(
        peer.raft_id == to and peer.connected for peer in status.peers
    )


def identity_of(directory: Path) -> NodeIdentity:
    return NodeIdentity.load(directory, NodeConfig.load(directory).raft_id)
