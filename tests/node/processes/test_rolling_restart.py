"""In a rolling restart, clients learn of the new leader before their calls are closed."""

import asyncio
import time
from contextlib import suppress
from pathlib import Path
from threading import Thread

import pytest
from grpc import aio
from tests.cluster.nodes import Nodes

from tallystick_admin.errors import NodeFailedError, NotReadyError
from tallystick_cluster import rolling_restart
from tallystick_cluster.errors import NodeStateError
from tallystick_cluster.layout import create_cluster
from tallystick_cluster.manage import NodeState, process_of
from tallystick_cluster.rolling_restart import restart_nodes
from tallystick_ledger.codes import Code
from tallystick_node.peers.identity import INCARNATION_FILE
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2 as pb

NO_ENVELOPE = b"?"


async def _answers(nodes: Nodes, raft_id: int, codes: list[Code]) -> None:
    """Keeps one call open, and sends requests on it until the node closes it."""
    async with nodes.async_channel(raft_id) as channel:
        call = channel.stream_stream(
            wire.SUBMIT_STREAM_METHOD,
            request_serializer=wire.encode_submit_request,
            response_deserializer=wire.decode_submit_response,
        )()
        with suppress(aio.AioRpcError, asyncio.InvalidStateError):
            while True:
                await call.write(NO_ENVELOPE)
                answer = await call.read()
                if answer is aio.EOF:
                    return
                assert isinstance(answer, wire.SubmitResponse)
                codes.append(Code(int.from_bytes(answer.outcomes[:2], "little")))
                await asyncio.sleep(0.01)


@pytest.mark.extended
@pytest.mark.cluster
async def test_rolling_restart_transfers_leadership_and_aborts_if_a_node_is_down(
    nodes: Nodes,
) -> None:
    leader = await asyncio.to_thread(nodes.leader)
    before = {raft_id: nodes.pid(raft_id) for raft_id in nodes.raft_ids}
    codes: list[Code] = []
    client = asyncio.create_task(_answers(nodes, leader, codes))
    order = await asyncio.to_thread(restart_nodes, nodes.layout)
    await client
    assert codes[0] is Code.MALFORMED
    assert codes[-1] is Code.NOT_LEADER  # while the call was still open
    assert sorted(order) == nodes.raft_ids
    assert order[-1] == leader
    after = {raft_id: process_of(nodes.layout, raft_id) for raft_id in nodes.raft_ids}
    assert all(now is not None and now.pid != before[node] for node, now in after.items())

    successor = await asyncio.to_thread(nodes.leader)
    first = next(raft_id for raft_id in nodes.raft_ids if raft_id != successor)
    (nodes.directory(first) / INCARNATION_FILE).unlink()
    with pytest.raises(
        NodeFailedError, match=f"node {first} exited; not restarted: node"
    ) as failed:
        await asyncio.to_thread(restart_nodes, nodes.layout)
    assert INCARNATION_FILE in str(failed.value)
    for raft_id, process in after.items():
        assert raft_id == first or process_of(nodes.layout, raft_id) == process
    with pytest.raises(NodeStateError, match=f"node {first} is not running"):
        restart_nodes(nodes.layout)


class Machine:
    """Simulates three node processes. The first is the leader until it is stopped."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.leader = 1
        self.stopped: list[int] = []
        self.behind = 0  # number of polls for which the last started node still lags
        monkeypatch.setattr(rolling_restart, "node_states", self._states)
        monkeypatch.setattr(rolling_restart, "process_of", lambda *_: object())
        monkeypatch.setattr(rolling_restart, "stop_nodes", self._stop)
        monkeypatch.setattr(rolling_restart, "start_node", lambda *_: None)
        monkeypatch.setattr(rolling_restart, "POLL_S", 0.0)

    def _stop(self, _: object, raft_ids: list[int]) -> None:
        assert self.behind <= 0, "a node was stopped before the one before it had caught up"
        self.stopped += raft_ids
        self.behind = 3
        if self.leader in raft_ids:
            self.leader = self.leader % 3 + 1

    def _states(self, _: object) -> list[NodeState]:
        self.behind -= 1
        return [
            NodeState(
                raft_id,
                "",
                1,
                pb.GetStatusResponse(
                    raft_id=raft_id,
                    role="leader" if raft_id == self.leader else "follower",
                    commit_index=10,
                    applied_index=3 if self.behind > 0 and raft_id == self.stopped[-1] else 10,
                ),
            )
            for raft_id in (1, 2, 3)
        ]


def test_nodes_restart_one_at_a_time_with_the_leader_last(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    layout = create_cluster(tmp_path / "cluster", node_count=3, now_ns=time.time_ns())
    machine = Machine(monkeypatch)
    assert restart_nodes(layout) == machine.stopped == [2, 3, 1]
    machine.stopped.clear()
    with pytest.raises(NotReadyError, match="node 1 has not caught up within 0 s; not restarted"):
        restart_nodes(layout, 0.0)  # leader is 2
    assert machine.stopped == []


def test_a_second_restart_waits_for_the_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each could stop a different node, which would halt the ledger."""
    layout = create_cluster(tmp_path / "cluster", node_count=3, now_ns=time.time_ns())
    machine = Machine(monkeypatch)
    second, stop_node = Thread(target=restart_nodes, args=[layout]), machine._stop

    def stop(_: object, raft_ids: list[int]) -> None:
        if second.ident is None:
            second.start()
            second.join(0.1)  # it would have finished by then
            assert machine.stopped == []
        stop_node(_, raft_ids)

    monkeypatch.setattr(rolling_restart, "stop_nodes", stop)
    assert restart_nodes(layout) == [2, 3, 1]
    second.join()
    assert sorted(machine.stopped[3:]) == [1, 2, 3]
