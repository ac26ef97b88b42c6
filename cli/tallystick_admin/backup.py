"""Copies a running ledger's log into a backup.

The run first asks the nodes for the log size, which fixes where it stops. It then copies blocks
from one node, preferably a follower, one page at a time at a limited rate. Whenever a file is full,
and at the end, the nodes sign the log at exactly that size, and the file is kept only if it
matches. If a node fails or returns different data, the next node resumes from the last verified
point. The nodes of earlier memberships may be gone, so their signatures come from the members file.

No single node is trusted, and none has to stop. The backup needs an AUDIT key, but no access to the
nodes' machines or private keys.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from tallystick import Client
from tallystick.errors import AccessDenied, ArchiveUnavailable, TallystickError
from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.members_file import file_name
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.backups.files import Backup, BackupError, DamagedBackupError
from tallystick_node.backups.writer import BackupWriter
from tallystick_node.epochs.evidence import Evidence
from tallystick_node.throttle import Throttle

MIB: Final = 1024 * 1024
ANSWER_WITHIN_S: Final = 5.0
_MOMENT_S: Final = 2.0


def back_up(
    client: Client,
    backup: Backup,
    writer: BackupWriter,
    pace: Throttle,
    *,
    quorum: int | None = None,
    on_copied: Callable[[int, int], None] = lambda _, __: None,
    on_commit: Callable[[], None] = lambda: None,
) -> list[str]:
    """Appends new blocks to a backup and returns the errors of nodes that failed.

    `client` needs an AUDIT key, and `writer` must be the only one. `quorum` nodes must sign, by
    default a majority. `on_copied` gets the current and the target number of envelopes.
    `on_commit` is called whenever all copied blocks are committed.

    Raises:
        LedgerForked: The nodes' log conflicts with the backup.
        BackupError: No node provided a log that enough nodes signed.
        TallystickError: No node is reachable, or the key may not read the log.
    """
    known = backup.contents.checkpoint
    client.proofs.members(deadline_s=ANSWER_WITHIN_S)
    needed = client.node_history.newest.majority if quorum is None else quorum
    endpoints, end = _probe_nodes(client, needed)
    _copy_governance(client, backup, writer, needed)
    complaints = list[str]()
    if writer.tree_size > end:
        _raise_if_diverged(client, known)
    while end:
        try:
            for block, row in _fetch_blocks(client, writer, endpoints[0], end):
                writer.add(block, row)
                time.sleep(pace.rest_s(len(block) + len(row)))
                on_copied(writer.tree_size, end)
            # A proof has only a majority's signatures, so an explicit quorum must sign the end.
            proof = writer.proof if quorum is None or writer.tree_size < end else None
            writer.commit(proof or _collect_signatures(client, backup, writer, quorum))
        except (AccessDenied, DamagedBackupError):
            raise
        except (BackupError, TallystickError, ValueError) as error:
            writer.roll_back()
            complaints.append(f"{endpoints.pop(0)}: {error}")
            if not endpoints:
                _raise_if_diverged(client, known)
                if isinstance(error, ArchiveUnavailable):
                    raise BackupError(
                        f"the nodes have deleted record {writer.next_sequence:,}, and cannot read "
                        "it from their archive. If that archive is lost, start from a node's "
                        f"files: `tallystick backup {backup.storage} --copy NODE/db`"
                    ) from error
                raise BackupError("; ".join(complaints)) from error
        else:
            on_commit()
            if writer.tree_size >= end:
                break
    return complaints


def _copy_governance(client: Client, backup: Backup, writer: BackupWriter, needed: int) -> None:
    """Saves the restore decisions and the members file, whose proofs the writer needs."""
    restorations = client.proofs.restorations(quorum=needed)
    writer.import_restores(restorations)
    if restorations != backup.restorations:
        backup.write_restorations(restorations)
    # Read the saved file first, so that a slow run cannot overwrite a newer one in a bucket.
    name = file_name(backup.genesis.ledger_id)
    saved, members = backup.storage.read(name), client.proofs.members()
    backup.keep(Evidence.of_members(members, len(restorations)))
    if (members.steps or saved is not None) and saved != (content := members.encode().encode()):
        backup.storage.write(name, content)
    writer.import_proofs(members.steps)


def _raise_if_diverged(client: Client, known: str) -> None:
    """Raises `LedgerForked` or `LedgerRestored` if the ledger's log is not a continuation of the
    backup.
    """
    if known:
        client.proofs.checkpoint(since=Note.parse(known), quorum=1)


def _probe_nodes(client: Client, needed: int) -> tuple[list[str], int]:
    """Returns the node addresses, with the leader last, and a log size that at least `needed` nodes
    have reached.

    Waits briefly for followers to apply what the leader has already acknowledged.
    """
    newest, until_s = 0, time.monotonic() + _MOMENT_S
    while True:
        nodes = client.rules(deadline_s=ANSWER_WITHIN_S).nodes
        if len(nodes) < needed:
            raise BackupError(
                f"only {len(nodes)} nodes are reachable, but {needed} must sign the log"
            )
        found = sorted((each.role == "leader", each.address) for each in nodes)
        sizes = sorted((each.tree_size for each in nodes), reverse=True)
        newest = newest or sizes[0]
        if sizes[needed - 1] >= newest or time.monotonic() > until_s:
            return [address for _, address in found], sizes[needed - 1]
        time.sleep(_MOMENT_S / 20)


def fetch_page(client: Client, endpoint: str, sequence: int) -> Sequence[tuple[bytes, bytes]]:
    """Returns at least one of a node's blocks, with its results, from a sequence number on."""
    if page := client.proofs.blocks(sequence, endpoint=endpoint):
        return page
    raise BackupError("the node is missing part of the log that the backup needs")


def _fetch_blocks(
    client: Client, writer: BackupWriter, endpoint: str, end: int
) -> Iterator[tuple[bytes, bytes]]:
    """Yields log blocks from one node until the backup writer reaches `end` or is full."""
    while writer.tree_size < end and not writer.is_full:
        for each in fetch_page(client, endpoint, writer.next_sequence):
            yield each
            if writer.tree_size >= end or writer.is_full:
                return


def _collect_signatures(
    client: Client, backup: Backup, writer: BackupWriter, quorum: int | None
) -> Note:
    """Collects a quorum of node signatures on the checkpoint of the copied log.

    Raises:
        BackupError: Too few nodes signed it.
    """
    genesis, membership, tree = backup.genesis, writer.membership, writer.tree
    needed = membership.majority if quorum is None else quorum
    text = Checkpoint(checkpoints.origin_of(genesis), tree.size, tree.root()).encode()
    found, cosigners, others = Note(text, ()), 0, 0
    for note in client.proofs.notes(tree.size):
        if note.text != text:
            others += 1
            continue
        own = checkpoints.without_strangers(note, genesis, membership)
        with suppress(ProofError):
            checkpoints.check(own, genesis, membership)
            found = found.with_signatures(own.signatures)
            cosigners = len(checkpoints.check(found, genesis, membership).cosigners)
        if cosigners >= needed:
            return found
    why = (f"; {others} signed a different log") if others else ""
    raise BackupError(f"only {cosigners} nodes signed this log, but {needed} are required{why}")
