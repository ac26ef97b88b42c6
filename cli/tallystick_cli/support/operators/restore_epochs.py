"""Finds out which nodes respond, and in which restore epoch each is.

A valid decision does not prove that it was carried out: a node could show one from a rehearsal.
Callers therefore never let a single node outweigh several others.
"""

from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Self

from tallystick.client import Client
from tallystick.errors import TallystickError
from tallystick.reading.node_status import NodeStatus
from tallystick_cli.support.formatting import moment
from tallystick_ledger.governance.restore import Restoration, lineage
from tallystick_ledger.proofs.signed_notes import Note


@dataclass(frozen=True, slots=True, order=True)
class NodeEpoch:
    """A restore epoch. Epochs are ordered by `time_ns`, the time of the last decision or 0."""

    time_ns: int
    lineage: bytes
    decisions: tuple[Note, ...] = field(compare=False)

    @classmethod
    def of(cls, decisions: Sequence[Note]) -> Self:
        time_ns = Restoration.parse(decisions[-1].text).time_ns if decisions else 0
        return cls(time_ns, lineage(b"", decisions), tuple(decisions))

    def __str__(self) -> str:
        if not self.decisions:
            return "never restored"
        last = Restoration.parse(self.decisions[-1].text).last_sequence
        return f"restored after record {last:,} on {moment(self.time_ns)}"


def read_epoch(client: Client, node: NodeStatus) -> NodeEpoch | None:
    """Returns None if the node shows no valid decisions, which it cannot with an empty log."""
    if node.tree_size:
        with suppress(TallystickError):
            return NodeEpoch.of(client.proofs.node_restorations(node.address))
    return None


def statuses_at(client: Client, addresses: Collection[str], within_s: float) -> list[NodeStatus]:
    """Returns the status of each address that responds for the client's ledger."""

    def ask(address: str) -> NodeStatus | None:
        with suppress(TallystickError):
            return client.status(address, deadline_s=within_s)
        return None

    with ThreadPoolExecutor(len(addresses)) as threads:
        return [x for x in threads.map(ask, addresses) if x and x.ledger_id == client.ledger_id]
