"""Chooses the nodes from which a backup reads: enough nodes of one restore epoch.

Old nodes have the same keys as restored nodes, and a checkpoint does not name its restore epoch.
Signatures alone therefore cannot tell the two ledgers apart, and the sources themselves must return
each checkpoint. A node that lies about its epoch is merely skipped, or is one source among several.
"""

import time
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from tallystick import Client
from tallystick.reading.node_status import NodeStatus
from tallystick_cli.support.restore_epochs import NodeEpoch, read_epoch
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.backups.files import BackupError
from tallystick_node.backups.used_decisions import UsedDecisions

_ANSWER_WITHIN_S: Final = 5.0
_MOMENT_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class Sources:
    """The nodes from which a backup reads.

    Attributes:
        endpoints: Their addresses, with the leader last.
        needed: How many of them must agree.
        decisions: Their restore decisions.
        skipped: Why each of the other responding nodes is left out, by address.
        end: A log size that `needed` of them have reached.
    """

    endpoints: tuple[str, ...]
    needed: int
    decisions: tuple[Note, ...]
    skipped: Mapping[str, str]
    end: int = 0


def find_sources(client: Client, used: UsedDecisions, quorum: int | None) -> Sources:
    """Waits briefly for followers to apply what the leader has already acknowledged.

    Raises:
        BackupError: Fewer than `quorum` nodes, by default a majority, are in one admitted epoch.
        TallystickError: No node is reachable.
    """
    client.proofs.members(deadline_s=_ANSWER_WITHIN_S)  # which also finds the current nodes
    needed = client.node_history.newest.majority if quorum is None else quorum
    until_s = time.monotonic() + _MOMENT_S
    nodes = client.rules(deadline_s=_ANSWER_WITHIN_S).nodes
    sources = _choose(client, nodes, used, needed)
    sizes = {each.address: each.tree_size for each in nodes if each.address in sources.endpoints}
    newest = max(sizes.values())
    while (end := sorted(sizes.values())[-needed]) < newest and time.monotonic() < until_s:
        time.sleep(_MOMENT_S / 20)
        nodes = client.rules(deadline_s=_ANSWER_WITHIN_S).nodes
        sizes |= {each.address: each.tree_size for each in nodes if each.address in sizes}
    return replace(sources, end=end)


def _choose(
    client: Client, nodes: Sequence[NodeStatus], used: UsedDecisions, needed: int
) -> Sources:
    """Takes the admitted epoch with the most nodes, or the latest of those with a majority."""
    nodes = sorted(nodes, key=lambda each: (each.role == "leader", each.address))
    with ThreadPoolExecutor(len(nodes) or 1) as threads:
        found = zip(nodes, threads.map(partial(read_epoch, client), nodes), strict=True)
    epochs = {node.address: epoch if node.tree_size else NodeEpoch.of(()) for node, epoch in found}
    counts = Counter(each for each in epochs.values() if each and used.admits(each.decisions))
    enough = max(needed, client.node_history.newest.majority)
    chosen = max(counts, key=lambda each: (min(counts[each], enough), each), default=None)
    sources = {
        address: each.decisions for address, each in epochs.items() if each and each == chosen
    }
    skipped = {
        each.address: _describe_skipped(epochs[each.address])
        for each in nodes
        if each.tree_size and each.address not in sources
    }
    if len(sources) >= needed:
        copies = [*sources.values()]  # one node could add signature lines to its copy
        return Sources(tuple(sources), needed, max(copies, key=copies.count), skipped)
    problem = f"only {len(sources)} nodes are reachable, but {needed} must sign the log"
    problem += "".join(f"; skipped {address}: {why}" for address, why in skipped.items())
    if any(epoch and epoch not in counts for epoch in map(epochs.get, skipped)):
        raise used.refusal(problem)
    if sources and not skipped:
        problem += f". If the others are lost, extend a copy of it with --quorum {len(sources)}"
    raise BackupError(problem)


def _describe_skipped(epoch: NodeEpoch | None) -> str:
    if epoch is None:
        return "it has shown no valid restore epoch"
    return f"it is in another restore epoch ({epoch})"


def confirmed_steps(
    client: Client,
    sources: Sources,
    steps: Sequence[SignedReceipt],
    known: Collection[SignedReceipt] = (),
) -> Sequence[SignedReceipt]:
    """Returns the membership changes before the first that is neither `known` nor the sources'.

    A client accepts changes from any node, also from one that continues the old ledger.
    """
    sizes = [Restoration.parse(each.text).size for each in sources.decisions]
    for count, step in enumerate(steps):
        is_doubted = sizes and step.leaf_index >= min(sizes) and step not in known
        if is_doubted and not _is_confirmed(client, sources, step.checkpoint.text):
            return steps[:count]
    return steps


def _is_confirmed(client: Client, sources: Sources, checkpoint: str) -> bool:
    size, count = Checkpoint.parse(checkpoint).size, 0
    for note in client.proofs.notes(size, endpoints=sources.endpoints, deadline_s=_ANSWER_WITHIN_S):
        count += note.text == checkpoint
        if count >= sources.needed:
            return True
    return False
