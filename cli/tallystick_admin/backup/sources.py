"""Chooses the nodes from which a backup reads: enough nodes of one restore epoch.

Old nodes have the same keys as restored nodes, and a checkpoint does not name its restore epoch.
Signatures alone therefore cannot tell the two ledgers apart, and the sources themselves must return
each checkpoint. A node that lies about its epoch is merely skipped, or is one source among several.
"""

import time
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from tallystick import Client
from tallystick.errors import AccessDenied, TallystickError
from tallystick.reading.node_status import NodeStatus
from tallystick_admin.backup.archive.files import BackupError
from tallystick_admin.backup.archive.used_decisions import UsedDecisions
from tallystick_cli.support.operators.restore_epochs import NodeEpoch, read_epoch, statuses_at
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.proofs.signed_notes import Note

_ANSWER_WITHIN_S: Final = 5.0
_MOMENT_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class Sources:
    """The nodes from which a backup reads.

    Attributes:
        endpoints: Their addresses, in the order in which to try them.
        needed: How many of them must agree.
        decisions: Their restore decisions.
        skipped: Why each of the other responding nodes is left out, by address.
        sizes: The log size that each source reports.
    """

    endpoints: tuple[str, ...]
    needed: int
    decisions: tuple[Note, ...]
    skipped: Mapping[str, str]
    sizes: Mapping[str, int]
    _denying: set[str] = field(default_factory=set)

    def end_for(self, endpoint: str) -> int:
        """Returns the log size to copy from a source, which `needed` sources have reached."""
        agreed = sorted(self.sizes.values())[-self.needed]
        return (self.sizes[endpoint] or agreed) if self.needed == 1 else agreed

    def raise_if_key_refused(self, endpoint: str, error: Exception) -> None:
        """Raises an `AccessDenied` once a second source returns it, because one may lie."""
        if isinstance(error, AccessDenied):
            self._denying.add(endpoint)
            if len(self._denying) >= min(2, len({*self.endpoints})):
                raise error


def find_sources(
    client: Client, used: UsedDecisions, quorum: int | None, own_majority: int = 0
) -> Sources:
    """Waits briefly for followers to apply what the leader has already acknowledged.

    `own_majority` is the majority of the voters at the backup's end, if it is known.

    Raises:
        BackupError: Fewer than `quorum` nodes, by default a majority, are in one admitted epoch.
        TallystickError: No node is reachable.
    """
    client.proofs.members(deadline_s=_ANSWER_WITHIN_S)  # which also finds the current nodes
    needed = quorum or client.node_history.newest.majority
    until_s = time.monotonic() + _MOMENT_S
    may_be_misled = bool(used.decisions and client.node_history.newest.number)

    def from_profile() -> Sources:
        """Ignores the client's members, which it may have taken from the old ledger."""
        nodes = statuses_at(client, client.configured_endpoints, _ANSWER_WITHIN_S)
        return _choose(client, nodes, used, quorum or max(own_majority or needed, min(2, needed)))

    try:
        sources = _choose(client, client.rules(deadline_s=_ANSWER_WITHIN_S).nodes, used, needed)
    except (BackupError, TallystickError):
        if not may_be_misled:
            raise
        return from_profile()
    if may_be_misled and len(sources.endpoints) == needed:  # so that no single node is essential
        with suppress(BackupError, TallystickError):
            others = from_profile()
            if others.decisions == sources.decisions and len(others.endpoints) > needed:
                return others
    sizes, newest = dict(sources.sizes), max(sources.sizes.values())
    while sorted(sizes.values())[-needed] < newest and time.monotonic() < until_s:
        time.sleep(_MOMENT_S / 20)
        sizes |= {x.address: x.tree_size for x in statuses_at(client, sizes, _ANSWER_WITHIN_S)}
    return replace(sources, sizes=sizes)


def _choose(
    client: Client, nodes: Sequence[NodeStatus], used: UsedDecisions, needed: int
) -> Sources:
    """Takes the latest admitted epoch with a majority, or else the one with the most nodes."""
    nodes = sorted(nodes, key=lambda each: (each.role == "leader", each.address))
    if needed == 1:  # each node then determines its own end
        nodes.sort(key=lambda each: -each.tree_size)
    with ThreadPoolExecutor(len(nodes) or 1) as threads:
        found = zip(nodes, threads.map(partial(read_epoch, client), nodes), strict=True)
    epochs = {node.address: epoch if node.tree_size else NodeEpoch.of(()) for node, epoch in found}
    counts = Counter(each for each in epochs.values() if each and used.admits(each.decisions))
    enough = max(needed, client.node_history.newest.majority)
    own = NodeEpoch.of(used.decisions)
    largest = max(counts, key=lambda each: (counts[each], each == own, each), default=None)
    chosen = max((each for each in counts if counts[each] >= enough), default=largest)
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
        sizes = {each.address: each.tree_size for each in nodes if each.address in sources}
        return Sources(tuple(sources), needed, max(copies, key=copies.count), skipped, sizes)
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
        if is_doubted and not is_confirmed(client, sources, step.checkpoint):
            return steps[:count]
    return steps


def is_confirmed(client: Client, sources: Sources, checkpoint: Note) -> bool:
    agreed = agreed_checkpoint(client, sources, checkpoint)
    return agreed is not None and agreed.text == checkpoint.text


def agreed_checkpoint(client: Client, sources: Sources, expected: Note) -> Note | None:
    """Returns what enough sources return for a checkpoint's size, preferably that checkpoint."""
    size, counts, agreed = Checkpoint.parse(expected.text).size, Counter[str](), None
    for note in client.proofs.notes(size, endpoints=sources.endpoints, deadline_s=_ANSWER_WITHIN_S):
        counts[note.text] += 1
        if counts[note.text] >= sources.needed:
            agreed = note
            if note.text == expected.text:
                break
    return agreed
