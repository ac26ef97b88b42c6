"""Single-node ledgers without sockets or processes, in virtual time.

Clients find such a ledger through an ordinary profile, so a test can also run on a real node.
"""

import asyncio
import selectors
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import count
from types import SimpleNamespace

import grpc
import pytest
from tests.client.fake_ledger import START_NS, FakeLedger
from tests.client.fake_node import OPERATOR, FakeNode, make_genesis
from tests.client.sim_cluster import StreamedRead, _Call, _Details, rpc_error
from tests.ledger.receipt_samples import path

from tallystick import KeyFile, SigningKey, write_key_file
from tallystick.environment import MACHINE
from tallystick.profile import FILE_NAME, write_profile
from tallystick.transport import nodes
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.governance import restore
from tallystick_ledger.proofs import checkpoints, merkle
from tallystick_ledger.proofs.leaf import Leaf
from tallystick_ledger.proofs.receipts import ProvedEffect, SignedReceipt
from tallystick_proto.v1 import ledger_pb2

_TURN_S = 0.001  # so that a busy loop reaches a timeout
_NODE_KEYS = SigningKey(bytes([11]) * 32), SigningKey(bytes([21]) * 32)  # as in `make_genesis`

only_in_memory = pytest.mark.parametrize("in_memory", [pytest.param(True, id="memory")])


def also_in_memory(tier):
    """Runs a test on real nodes in a slow tier, and in memory in `make test`."""
    on_nodes = pytest.param(False, id="nodes", marks=[pytest.mark.cluster, tier])
    return pytest.mark.parametrize("in_memory", [pytest.param(True, id="memory"), on_nodes])


class _BlockingExecutor(ThreadPoolExecutor):
    def submit(self, *arguments):
        wait([future := super().submit(*arguments)])
        return future


@contextmanager
def _virtual_time(patch):
    """Makes the running loop and the SDK's clock skip all waits. Threads take no time."""
    loop, readings, now_s, real_ns = asyncio.get_running_loop(), count(), 100.0, MACHINE.now_ns

    def select(timeout_s):
        nonlocal now_s
        events = selectors.DefaultSelector.select(loop._selector, timeout_s and 0)
        now_s += _TURN_S + (0 if events else timeout_s or 0)
        return events

    patch.setattr(loop._selector, "select", select)
    patch.setattr(loop, "time", lambda: now_s)
    loop.set_default_executor(_BlockingExecutor(1))
    object.__setattr__(MACHINE, "now_ns", lambda: START_NS + int(now_s * 1e9) + next(readings))
    try:
        yield
    finally:
        object.__setattr__(MACHINE, "now_ns", real_ns)


@contextmanager
def memory_ledgers(*directories, **terms):
    """Yields a ledger for each directory, with its operator's profile and these genesis terms."""
    with pytest.MonkeyPatch.context() as patch, _virtual_time(patch):
        ledgers = {
            f"{x.name}.invalid:1": MemoryLedger(x, f"{x.name}.invalid:1", terms)
            for x in directories
        }
        channel = SimpleNamespace(
            get_state=lambda **_: grpc.ChannelConnectivity.READY, close=partial(asyncio.sleep, 0)
        )
        patch.setattr(nodes, "dial", lambda *_: channel)
        patch.setattr(nodes.Node, "_send", lambda x, sent, _: ledgers[x.address].submit(sent))
        patch.setattr(nodes.Node, "call", lambda x, *read, **_: ledgers[x.address].read(*read[:3]))
        patch.setattr(nodes.Node, "follow", lambda x, *read: ledgers[x.address].follow(*read))
        yield list(ledgers.values())


class MemoryLedger:
    """A `FakeNode` that also signs receipts and can be restored."""

    leader = None

    def __init__(self, directory, address, terms):
        self.genesis = replace(make_genesis(1), origin=f"test.example/{directory.name}", **terms)
        self.clock = MACHINE.now_ns
        self._replay([])
        (directory / "keys").mkdir(parents=True)
        (directory / "genesis.bin").write_bytes(self.genesis.encode())
        write_key_file(directory / "operator.key", KeyFile(OPERATOR))
        write_profile(directory / FILE_NAME, endpoints=(address,), ca=None, key="operator.key")

    def _replay(self, log):
        self.ledger = FakeLedger(self.genesis, None)
        for entry in log:
            self.ledger.clock = partial(int, entry.timestamp_ns)
            self.ledger.commit([entry.envelope])
        self.ledger.clock, self._handler = self.clock, FakeNode(self, 1)._handler()

    @contextmanager
    def losing_records(self):
        """Backs up the ledger before the block, and restores that backup after it."""
        kept, last_sequence = list(self.ledger.log), self.ledger.state.next_sequence_number - 1
        yield
        stopped = self.ledger
        self._replay(kept)
        before = restore.hash_of(stopped.decisions[-1]) if stopped.decisions else b""
        tree = checkpoints.origin_of(self.genesis), len(kept), bytes(32)
        decision = restore.Restoration(*tree, last_sequence, self.clock(), before)
        stopped.decisions += (restore.sign(decision.encode(), self.genesis, OPERATOR),)
        self.ledger.decisions = stopped.decisions
        stopped.wake_watchers()

    def follow(self, *read):
        return StreamedRead(self._handler, *read)

    async def submit(self, message):
        await asyncio.sleep(0)
        return self.ledger.submit(message)

    async def read(self, method, request, token):
        await asyncio.sleep(0)
        if self.clock() > self.ledger.state.min_timestamp_ns + 10**10:
            self.ledger.tick()
        if method is nodes.GET_RECEIPT:
            receipt = self.receipt(ledger_pb2.GetReceiptRequest.FromString(request).sequence)
            return ledger_pb2.GetReceiptResponse(receipt=receipt.encode().encode())
        if handler := self._handler.service(_Details(method.path)):
            return await handler.unary_unary(request, _Call(token))
        raise rpc_error(grpc.StatusCode.UNIMPLEMENTED, "")

    def receipt(self, sequence):
        """Proves an envelope's only record, in a tree that has no other envelope."""
        entry = self.ledger.find_record(sequence)
        envelope = Envelope.parse(entry.envelope)
        record = bytes(envelope.record_with_conts(0))
        parts = [record[start : start + 128] for start in range(0, len(record), 128)]
        results = [each.encode() for each in entry.outcome.results]
        effects = [each.encode() for each in entry.outcome.effects]
        place = self.ledger.state.log_version, len(parts), sequence, entry.timestamp_ns
        roots = merkle.tree_root(results), merkle.tree_root(effects)
        leaf = Leaf(*place, envelope.header_bytes, envelope.signature, *roots)
        node, tree = self.genesis.nodes[0], (1, leaf.leaf_hash())
        note = checkpoints.sign(self.genesis, node, _NODE_KEYS, tree, self.clock())
        proofs = record, path(parts, 0), results[0], path(results, 0)
        proved = tuple(ProvedEffect(n, each, path(effects, n)) for n, each in enumerate(effects))
        return SignedReceipt(leaf, 0, (), 0, *proofs, proved, len(effects), note)
