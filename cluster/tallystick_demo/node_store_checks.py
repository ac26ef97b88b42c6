"""Replays the logs of stopped nodes and compares them with the acknowledgements that clients
received.

The replay trusts nothing that a running node reported. It opens each store with all startup checks,
verifies each entry's digest, and replays the log from the genesis in a local kernel.
"""

import hashlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field

from tallystick_core import Applied, Kernel

from tallystick.results import OUTCOME
from tallystick_cluster.layout import ClusterLayout
from tallystick_demo.acknowledgements import Acknowledgement, AcknowledgementLog, header_digest
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.block import Block
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.limits import RESULT_BYTES
from tallystick_node.archive.old_log import attach
from tallystick_node.config import NodeConfig
from tallystick_node.peers.identity import DATABASE_DIRECTORY, NodeIdentity
from tallystick_node.storage import Store


@dataclass(slots=True)
class StoreContents:
    """The log entries, executed envelopes and final state found by replaying one node's log.

    Attributes:
        raft_id: The node's Raft id.
        entries: SHA-256 of each entry's payload, up to the last index common to all nodes.
        executed: Every execution of each envelope, by header digest. A DUPLICATE does not count.
        state_digest: The state digest at the end of the replay.
        violations: The invariants that the final state violates.
    """

    raft_id: int
    entries: list[bytes] = field(default_factory=list)
    executed: dict[bytes, list[Acknowledgement]] = field(default_factory=dict)
    state_digest: bytes = b""
    violations: list[str] = field(default_factory=list)


def open_store(layout: ClusterLayout, raft_id: int) -> Store:
    """Opens the log store of a stopped node.

    Raises:
        StartRefusedError: The store fails the node's startup checks.
    """
    directory = layout.node_directory(raft_id)
    config = NodeConfig.load(directory)
    store = Store.open(directory / DATABASE_DIRECTORY, NodeIdentity.load(directory, config.raft_id))
    attach(store, config)
    return store


@contextmanager
def all_stores(layout: ClusterLayout) -> Iterator[tuple[dict[int, Store], int]]:
    """Opens every node's store and yields the stores with their last common log index.

    Entries that all nodes have are committed, even if a node stopped before learning so.

    Raises:
        StartRefusedError: A store fails the node's startup checks.
    """
    with ExitStack() as stack:
        stores = {}
        for node in layout.nodes:
            stores[node.raft_id] = store = open_store(layout, node.raft_id)
            stack.callback(store.close)
        yield stores, min(store.last_index for store in stores.values())


def read_holdings(layout: ClusterLayout) -> list[StoreContents]:
    """Replays every stopped node's log up to the last index that all nodes have.

    Raises:
        StartRefusedError: A store fails the node's startup checks.
        DamagedLogError: An entry does not match its digest.
    """
    with all_stores(layout) as (stores, common):
        return [
            _replay(raft_id, store, common, layout.genesis) for raft_id, store in stores.items()
        ]


def _replay(raft_id: int, store: Store, last_index: int, genesis: bytes) -> StoreContents:
    holding = StoreContents(raft_id)
    kernel = Kernel(genesis)
    for _, payload in store.payloads(1, last_index + 1):
        holding.entries.append(hashlib.sha256(payload).digest())
        if payload:
            for envelope, told in executed_envelopes(payload, kernel.apply(payload)):
                holding.executed.setdefault(header_digest(envelope.data), []).append(told)
    holding.state_digest = kernel.state_digest()
    holding.violations = kernel.verify_invariants()
    return holding


def executed_envelopes(
    payload: bytes, applied: Applied
) -> Iterator[tuple[Envelope, Acknowledgement]]:
    """Yields (envelope, outcome) for each envelope executed in a block, skipping duplicates."""
    at, results = 0, applied.results
    for envelope, (code, _, count, sequence, timestamp_ns) in zip(
        Block.parse(payload).envelopes, OUTCOME.iter_unpack(applied.outcomes), strict=True
    ):
        mine, at = results[at : at + count * RESULT_BYTES], at + count * RESULT_BYTES
        if code == Code.OK:
            yield envelope, Acknowledgement(sequence, timestamp_ns, mine if any(mine) else b"")


def compare(
    holdings: list[StoreContents], witness: AcknowledgementLog, told_digest: bytes | None = None
) -> list[str]:
    """Returns all inconsistencies among the nodes and the clients' acknowledgements.

    `told_digest` is the final state digest that the running nodes reported, if known.
    """
    faults: list[str] = []
    first = holdings[0]
    for holding in holdings:
        name = f"node {holding.raft_id}"
        for digest, told in witness.told.items():
            found = holding.executed.get(digest, [])
            if found != [told]:
                faults.append(
                    f"{name}: envelope {digest.hex()[:16]} acknowledged as {told}, stored as "
                    f"{found}"
                )
        faults += [
            f"{name}: envelope {digest.hex()[:16]} executed {len(times)} times"
            for digest, times in holding.executed.items()
            if len(times) != 1
        ]
        faults += [f"{name}: {violation}" for violation in holding.violations]
        if holding.entries != first.entries:
            faults.append(f"{name}: its log differs from that of node {first.raft_id}")
        if holding.state_digest != (told_digest or first.state_digest):
            faults.append(f"{name}: the replay produced a different state digest")
    return faults
