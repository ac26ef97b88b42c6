"""A simulated cluster without a network, with every failure that the SDK can observe.

A `SimCluster` has one ledger, run by the specification. A block is in flight on the node that
proposed it until it either commits or is lost with its leader. The test controls the rest: which
node leads, when a block commits, which nodes crash, whose responses are lost, and which deposed
leader still believes that it leads.

A node responds like the real pipeline (node/tallystick_node/writing/pipeline.py). It rejects
immediately, based on its own clock and applied state, and otherwise responds when the block is
applied. A stale leader can reject but never commit, since it has no majority.

`SimPool` is the SDK's own pool, with these nodes instead of channels. Nothing else is replaced.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Any, Final, NoReturn, cast

import grpc
import grpc.aio
from tests.client.fake_ledger import START_NS, Clock, Committed, FakeLedger, _split
from tests.client.fake_node import Context, FakeCluster, FakeNode, _whole

from tallystick.results import OUTCOME
from tallystick.transport.node_pool import NodePool
from tallystick.transport.nodes import Node, NotConnected
from tallystick.transport.transfer_watch import TransferWatch
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.signing.read_token import METADATA_KEY
from tallystick_proto.transport import wire

RETRY_AFTER_MS: Final = 20


def rpc_error(code: grpc.StatusCode, details: str, trailing: Any = ()) -> grpc.aio.AioRpcError:
    """Builds an error like the ones that gRPC raises."""
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(*trailing), details)


@dataclass(slots=True, eq=False)
class Proposed:
    """A block in flight, and its pending response."""

    message: bytes
    verdicts: list[Code | Committed]
    fresh: list[bytes]
    timestamp_ns: int
    answer: "asyncio.Future[wire.SubmitResponse]"


class SimNode:
    """A simulated node."""

    def __init__(self, cluster: "SimCluster", raft_id: int, ahead_ns: int) -> None:
        self.cluster = cluster
        self.raft_id = raft_id
        self.address = f"node-{raft_id}:7401"
        self.ahead_ns = ahead_ns
        self.is_up = True
        self.believes = False  # that it is the leader
        self.next_sequence = 1  # of its applied state
        self.log_time_ns = 0  # of its applied state
        self.overloaded = False
        self.answers = ""  # "lost": the call fails; "hanging": there is no response
        self.in_flight: deque[Proposed] = deque()
        self.messages: list[bytes] = []
        self.watch = TransferWatch(NotImplemented)  # no message is large enough for a probe

    # -- what the SDK calls ------------------------------------------------------------------------

    is_connecting = False

    def start_read(self, *arguments: Any) -> asyncio.Task[Any]:
        return asyncio.ensure_future(self.call(*arguments))

    def replace_if_silent(self) -> None:
        """Does nothing, because these connections never die silently."""

    async def connect(self, timeout_s: float, *, patient: bool = False) -> None:
        del timeout_s, patient
        if not self.is_up:
            raise NotConnected(self.address, "does not accept connections")

    async def submit(
        self,
        message: bytes,
        *,
        timeout: float,  # noqa: ASYNC109 - its name in gRPC
    ) -> wire.SubmitResponse:
        try:
            async with asyncio.timeout(timeout):
                return await self.take(message)
        except TimeoutError:
            raise rpc_error(grpc.StatusCode.DEADLINE_EXCEEDED, "too slow") from None

    async def redirect(self, size_bytes: int, timeout_s: float) -> None:
        """Does nothing, because these messages are small."""

    upload = Node.upload

    def submit_stream(self) -> "SimCall":
        return SimCall(self)

    def call(
        self,
        method: Any,
        request: bytes,
        token: bytes | None,
        timeout_s: float,
        max_s: float = 0.0,
    ) -> Awaitable[Any]:
        del timeout_s, max_s
        return self.cluster.read(self, method.path, request, token)

    # -- the node's side ---------------------------------------------------------------------------

    @property
    def now_ns(self) -> int:
        return self.cluster.now_ns + self.ahead_ns

    async def take(self, message: bytes) -> wire.SubmitResponse:
        """Processes one message and returns its response."""
        if not self.is_up:
            raise rpc_error(grpc.StatusCode.UNAVAILABLE, "connection refused")
        self.messages.append(message)
        answer = self._admit(message)
        if isinstance(answer, wire.SubmitResponse):
            return await self._answered(answer)
        self.in_flight.append(answer)
        if self.cluster.commits_at_once:
            self.cluster.commit(self)
        return await self._answered(await answer.answer)

    async def _answered(self, answer: wire.SubmitResponse) -> wire.SubmitResponse:
        if self.answers == "lost":
            raise rpc_error(grpc.StatusCode.UNAVAILABLE, "connection reset")
        if self.answers == "hanging":
            await asyncio.Event().wait()
        return answer

    def _admit(self, message: bytes) -> wire.SubmitResponse | Proposed:
        if not self.believes:
            leader = self.cluster.leader
            hint = None if leader is None else wire.LeaderHint(leader.raft_id, leader.address)
            return wire.SubmitResponse(OUTCOME.pack(Code.NOT_LEADER, 0, 0, 0, 0), leader=hint)
        if self.overloaded:
            return _whole(message, Code.OVERLOADED, RETRY_AFTER_MS)
        envelopes, _ = _split(message)
        verdicts = [self.cluster.ledger.admit_at(self, envelope) for envelope in envelopes]
        fresh = [
            envelope
            for envelope, verdict in zip(envelopes, verdicts, strict=True)
            if verdict is Code.OK
        ]
        loop = asyncio.get_running_loop()
        block = Proposed(message, verdicts, fresh, self.now_ns, loop.create_future())
        return block if fresh else _answer(verdicts, [], self.cluster.ledger)

    def catch_up(self) -> None:
        """Applies all committed blocks."""
        state = self.cluster.ledger.state
        self.next_sequence = state.next_sequence_number
        self.log_time_ns = state.min_timestamp_ns

    def may_be_under_way(self, envelope: bytes) -> bool:
        """Whether an earlier copy may still commit in time (writing/duplicate_lookup.py)."""
        return Envelope.parse(envelope).header.valid_until_ns >= self.log_time_ns

    def give_up(self) -> None:
        """Steps down, leaving the blocks in flight for the next leader to decide."""
        self.believes = False
        for block in self.in_flight:
            if not block.answer.done():
                block.answer.set_result(_whole(block.message, Code.UNAVAILABLE))
        self.in_flight.clear()


class SimCall:
    """A SubmitStream call that responds in message order."""

    def __init__(self, node: SimNode) -> None:
        self._node = node
        self._taken: asyncio.Queue[asyncio.Task[wire.SubmitResponse]] = asyncio.Queue()
        self._tasks: list[asyncio.Task[wire.SubmitResponse]] = []

    async def write(self, message: bytes) -> None:
        task = asyncio.get_running_loop().create_task(self._node.take(message))
        self._tasks.append(task)
        self._taken.put_nowait(task)

    async def read(self) -> wire.SubmitResponse:
        return await (await self._taken.get())

    def cancel(self) -> None:
        for task in self._tasks:
            task.cancel()
            task.add_done_callback(lambda done: done.cancelled() or done.exception())


def _answer(
    verdicts: list[Code | Committed], new: list[Committed], ledger: "SimLedger"
) -> wire.SubmitResponse:
    """Builds the response like the pipeline, with the original outcomes for duplicates."""
    outcomes, results = [], []
    ordered = iter(new)
    for verdict in verdicts:
        if isinstance(verdict, Code) and verdict is not Code.OK:
            outcomes.append(OUTCOME.pack(verdict, 0, 0, 0, 0))
            continue
        entry = verdict if isinstance(verdict, Committed) else next(ordered)
        code = Code.DUPLICATE if isinstance(verdict, Committed) else entry.outcome.code
        if code is Code.DUPLICATE and not isinstance(verdict, Committed):
            entry = ledger.original(entry.envelope)
        count = len(entry.outcome.results)
        outcomes.append(OUTCOME.pack(code, 0, count, entry.first_sequence, entry.timestamp_ns))
        results.append(entry.results)
    joined = b"".join(results)
    retry_after_ms = RETRY_AFTER_MS if Code.OVERLOADED in verdicts else 0
    return wire.SubmitResponse(b"".join(outcomes), joined if any(joined) else b"", retry_after_ms)


class SimLedger(FakeLedger):
    """The committed log and state."""

    def commit_at(self, envelopes: list[bytes], timestamp_ns: int) -> list[Committed]:
        self.clock.now_ns = timestamp_ns
        return self.commit(envelopes)

    def original(self, envelope: bytes) -> Committed:
        header = Envelope.parse(envelope).header
        principal = self.state.keys[header.signer].principal
        return self.by_id[principal, header.envelope_id]

    def admit_at(self, node: SimNode, envelope: bytes) -> Code | Committed:
        """Runs admission with a node's own clock and applied state."""
        self.clock.now_ns = node.now_ns
        verdict = self.admit(envelope)
        if isinstance(verdict, Committed):
            if verdict.first_sequence < node.next_sequence:
                return verdict
            late = Envelope.parse(envelope).header.valid_until_ns < node.now_ns
            verdict = Code.TOO_LATE if late else Code.OK
        if verdict is Code.TOO_LATE and node.may_be_under_way(envelope):
            return Code.OVERLOADED
        return verdict


class SimPool(NodePool):
    """The SDK's pool, connected to simulated nodes."""

    def __init__(self, cluster: "SimCluster") -> None:
        super().__init__([node.address for node in cluster.nodes], None)
        self._sims = {node.address: node for node in cluster.nodes}

    def node(self, address: str) -> Node:
        return cast("Node", self._sims[address])


class SimCluster:
    """Three simulated nodes."""

    def __init__(self, genesis: Genesis, loop: asyncio.AbstractEventLoop, ahead_ns: int) -> None:
        self.genesis = genesis
        self.loop = loop
        self.ledger = SimLedger(genesis, Clock())
        self.commits_at_once = True
        self.nodes = [SimNode(self, raft_id, ahead_ns * (raft_id - 2)) for raft_id in (1, 2, 3)]
        self.undecided: deque[Proposed] = deque()  # from a crashed leader
        self.leader: SimNode | None = None
        reader = FakeNode(cast("FakeCluster", _Shim(self)), 1)
        self._handler = reader._handler()
        self.elect(self.nodes[0], 0)

    @property
    def now_ns(self) -> int:
        return START_NS + int(self.loop.time() * 1_000_000_000)

    # -- what happens ------------------------------------------------------------------------------

    def commit(self, node: SimNode) -> None:
        """Commits and applies the leader's oldest block in flight."""
        if node is self.leader and node.in_flight:
            self._order(node.in_flight.popleft())

    def _order(self, block: Proposed) -> None:
        new = self.ledger.commit_at(block.fresh, block.timestamp_ns)
        if self.leader is not None:
            self.leader.catch_up()
        if not block.answer.done():
            block.answer.set_result(_answer(block.verdicts, new, self.ledger))

    def elect(self, node: SimNode, adopted: int, *, is_noticed: bool = True) -> None:
        """Elects a leader, and commits the first `adopted` blocks that the old one had in flight.

        Args:
            node: The new leader. Nothing happens if it is down.
            adopted: Number of blocks that reached the majority that elected it.
            is_noticed: Whether the old leader knows. If not, it keeps acting as leader.
        """
        if not node.is_up or node is self.leader:
            return
        former = self.leader
        open_blocks = list(self.undecided if former is None else former.in_flight)
        self.undecided.clear()
        if node.believes:  # a stale leader
            node.give_up()
        self.leader = node
        for block in open_blocks[:adopted]:
            # The proposer does not see the commit, so it can no longer respond.
            unanswered = block.answer
            block.answer = self.loop.create_future()
            self._order(block)
            block.answer = unanswered
        node.catch_up()
        node.believes = True
        if former is not None and is_noticed:
            former.give_up()

    def crash(self, node: SimNode) -> None:
        """Crashes a node. Its blocks in flight may have reached other nodes."""
        node.is_up = node.believes = False
        node.overloaded, node.answers = False, ""
        for block in node.in_flight:
            if not block.answer.done():
                block.answer.set_exception(rpc_error(grpc.StatusCode.UNAVAILABLE, "reset"))
                block.answer.exception()
        if node is self.leader:
            self.leader, self.undecided = None, deque(node.in_flight)
        node.in_flight.clear()

    def tick(self) -> None:
        """Has the leader commit a TICK if nothing else is in flight."""
        leader = self.leader
        if leader is not None and not leader.in_flight:
            self.ledger.clock.now_ns = leader.now_ns
            self.ledger.tick()
            leader.catch_up()

    async def read(self, node: SimNode, path: str, request: bytes, token: bytes | None) -> object:
        """Serves a linearizable read at a node, which requires a majority."""
        await asyncio.sleep(0)
        if not node.is_up or self.leader is None or (node.believes and node is not self.leader):
            raise rpc_error(grpc.StatusCode.UNAVAILABLE, "no quorum")
        details = cast("grpc.HandlerCallDetails", _Details(path))
        method = cast("Any", self._handler.service(details))
        return await method.unary_unary(request, cast("Context", _Call(token)))


@dataclass(frozen=True)
class _Details:
    method: str


@dataclass(frozen=True)
class _Call:
    """The part of a call context that read handlers use."""

    token: bytes | None

    def invocation_metadata(self) -> tuple[tuple[str, bytes], ...]:
        return () if self.token is None else ((METADATA_KEY, self.token),)

    async def abort(self, code: grpc.StatusCode, details: str, trailing: Any = ()) -> NoReturn:
        raise rpc_error(code, details, trailing)


class StreamedRead:
    """A server-streaming call that runs its handler without a connection."""

    def __init__(self, services: Any, method: Any, request: bytes, token: bytes | None) -> None:
        self._responses = services.service(_Details(method.path)).unary_stream(
            request, _Call(token)
        )

    def __aiter__(self) -> Any:
        return self._responses

    def cancel(self) -> None:
        """Does nothing: the event loop closes an abandoned generator."""


class _Shim:
    """The part of a cluster that `FakeNode` uses for reads."""

    def __init__(self, cluster: SimCluster) -> None:
        self.genesis = cluster.genesis
        self.ledger = cluster.ledger
        self.clock = lambda: cluster.now_ns
        self.leader = None
