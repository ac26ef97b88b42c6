"""Copies a running ledger's log into a backup.

The run first chooses its nodes and where it stops (backup_sources.py). It then copies blocks
from one node, preferably a follower, one page at a time at a limited rate. Whenever a file is full,
and at the end, the nodes sign the log at exactly that size, and the file is kept only if it
matches. If a node fails or returns different data, the next node resumes from the last verified
point. The nodes of earlier memberships may be gone, so their signatures come from the members file.

No single node is trusted, and none has to stop. The backup needs an AUDIT key, but no access to the
nodes' machines or private keys.
"""

import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from tallystick import Client
from tallystick.errors import (
    AccessDenied,
    ArchiveUnavailable,
    LedgerForked,
    LedgerRestored,
    TallystickError,
)
from tallystick_admin.backup.archive.files import (
    Backup,
    BackupError,
    DamagedBackupError,
    LaterFormatError,
    parse_decisions,
)
from tallystick_admin.backup.archive.used_decisions import UsedDecisions, record_source, starts_with
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.sources import (
    Sources,
    agreed_checkpoint,
    confirmed_steps,
    find_sources,
    is_confirmed,
)
from tallystick_ledger import rules
from tallystick_ledger.errors import ProofError
from tallystick_ledger.governance.members_file import file_name
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.proofs.checkpoints import Checkpoint
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.epochs.evidence import Evidence
from tallystick_node.epochs.notes import parse_members
from tallystick_node.peers.identity import RESTORED_FILE
from tallystick_node.throttle import Throttle

MIB: Final = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Copied:
    """A successful run's warnings, and the addresses of the nodes outside its restore epoch."""

    warnings: list[str]
    skipped: Collection[str]


def back_up(
    client: Client,
    backup: Backup,
    writer: BackupWriter,
    pace: Throttle,
    *,
    quorum: int | None = None,
    on_copied: Callable[[int, int], None] = lambda _, __: None,
    on_commit: Callable[[], None] = lambda: None,
) -> Copied:
    """Appends new blocks to a backup.

    `client` needs an AUDIT key, and `writer` must be the only one. `quorum` nodes must sign, by
    default a majority. `on_copied` gets the current and the target number of envelopes.
    `on_commit` is called whenever all copied blocks are committed.

    Raises:
        LedgerForked: The nodes' log conflicts with the backup.
        LaterFormatError: The ledger's rules are newer than this release.
        BackupError: No node provided a log that enough nodes signed.
        TallystickError: No node is reachable, or the key may not read the log.
    """
    known, majority = (
        backup.contents.checkpoint,
        backup.contents.membership(backup.genesis).majority,
    )
    sources = find_sources(client, UsedDecisions.of(backup), quorum, majority)
    _require_unused(client, backup, sources)
    endpoints, complaints = [*sources.endpoints], list[str]()
    warnings = [f"skipped {address}: {why}" for address, why in sources.skipped.items()]
    warnings += _copy_governance(client, backup, writer, sources)
    if writer.tree_size > sources.end_for(endpoints[0]):
        _raise_if_diverged(client, sources, known)
    while end := sources.end_for(endpoints[0]):
        try:
            for block, row in _fetch_blocks(client, writer, endpoints[0], end):
                writer.add(block, row)
                time.sleep(pace.rest_s(len(block) + len(row)))
                on_copied(writer.tree_size, end)
            # A proof has only a majority's signatures, so an explicit quorum must sign the end.
            proof = writer.proof if quorum is None or writer.tree_size < end else None
            proof = proof or _collect_signatures(client, backup, writer, sources, quorum)
            if Checkpoint.parse(proof.text).root == writer.tree.root():  # or the commit fails
                warnings += _adopt_epoch(backup, sources, writer.tree_size)
            writer.commit(proof)
        except DamagedBackupError:
            raise
        except (BackupError, TallystickError, ValueError) as error:
            sources.raise_if_key_refused(endpoints[0], error)
            writer.roll_back()
            complaints.append(f"{endpoints.pop(0)}: {error}")
            if not endpoints:
                _raise_if_rules_unknown(client)
                _raise_if_diverged(client, sources, known)
                raise _failure(backup, error, [*complaints, *warnings]) from error
        else:
            on_commit()
            if writer.tree_size >= end:
                break
    warnings += [f"switched to another node: {each}" for each in complaints]
    return Copied(warnings, sources.skipped)


def _raise_if_rules_unknown(client: Client) -> None:
    """Asks all nodes, because a single node's block must not stop the backup permanently."""
    if (version := client.rules().version) > rules.NEWEST:
        raise LaterFormatError(rules.describe_unknown(version))


def _failure(backup: Backup, last: Exception, complaints: Sequence[str]) -> BackupError:
    if isinstance(last, ArchiveUnavailable):
        return BackupError(
            f"the nodes have deleted record {backup.contents.next_sequence:,}, and cannot read it "
            "from their archive. If that archive is lost, start from a node's files: "
            f"`tallystick backup {backup.storage} --copy NODE/db`"
        )
    return BackupError("; ".join(complaints))


def _require_unused(client: Client, backup: Backup, sources: Sources) -> None:
    """Raises `BackupError` if the backup's log continues a restore that the sources lack.

    Releases up to 0.8.0 recorded only in an archive from which restore epoch they had read.
    """
    contents, stored, count = backup.contents, backup.restorations, len(sources.decisions)
    if len(stored) <= count or not contents.checkpoint:
        return
    has_grown = Restoration.parse(stored[count].text).size < contents.tree.size
    if has_grown and not is_confirmed(client, sources, Note.parse(contents.checkpoint)):
        used = UsedDecisions(stored[: count + 1], can_withdraw=False)
        raise used.refusal("the nodes are in an earlier restore epoch, and have another log")


def _adopt_epoch(backup: Backup, sources: Sources, size: int) -> list[str]:
    """Stores the decisions of nodes that have signed the log, and returns any warning.

    An unused decision stays until the log has passed its end.

    Raises:
        BackupError: A restore has created nodes since this run began.
    """
    UsedDecisions.of(backup).require_node(sources.decisions)
    stored = parse_decisions(backup.storage.read(RESTORED_FILE), backup.genesis)
    unused = stored[len(sources.decisions) :] if starts_with(stored, sources.decisions) else ()
    is_pending = bool(unused) and size <= Restoration.parse(unused[0].text).size
    if stored != sources.decisions and not is_pending:
        backup.write_restorations(sources.decisions)
    record_source(backup, sources.decisions)
    warning = "removed an unused restore decision, because the nodes have later records"
    return [warning] if unused and not is_pending else []


def _copy_governance(
    client: Client, backup: Backup, writer: BackupWriter, sources: Sources
) -> list[str]:
    """Saves new restore decisions and the members file, and returns any warning."""
    writer.import_restores(sources.decisions)
    if sources.decisions != (stored := backup.restorations) and starts_with(
        sources.decisions, stored
    ):
        backup.write_restorations(sources.decisions)
    # Read the saved file first, so that a slow run cannot overwrite a newer one in a bucket.
    name = file_name(backup.genesis.ledger_id)
    saved, members = backup.storage.read(name), client.proofs.members()
    known = []
    with suppress(ProofError):
        saved_steps = parse_members(saved, backup.genesis).steps if sources.decisions else ()
        known = [each for each in saved_steps if each.leaf_index < writer.tree_size]
    steps = confirmed_steps(client, sources, members.steps, known)
    writer.import_proofs(steps)
    if len(steps) < len(members.steps):
        warning = (
            "the members file was not saved, because it has a change that the restored nodes do "
            f"not confirm. Stop the old nodes, and delete {name} next to the profile"
        )
        return [warning]
    backup.keep(Evidence.of_members(members, len(sources.decisions)))
    if (members.steps or saved is not None) and saved != (content := members.encode().encode()):
        backup.storage.write(name, content)
    return []


def _raise_if_diverged(client: Client, sources: Sources, known: str) -> None:
    """Raises `LedgerForked` or `LedgerRestored` if the ledger's log is not a continuation of the
    backup.
    """
    if not known:
        return
    own = Note.parse(known)
    if not sources.skipped and {*sources.endpoints} <= {*client.endpoints}:
        try:
            with suppress(AccessDenied):
                client.proofs.checkpoint(since=own, quorum=1)
        except LedgerForked as error:  # one node has responded, which may be lying
            notes = client.proofs.notes(
                Checkpoint.parse(own.text).size, endpoints=sources.endpoints
            )
            if isinstance(error, LedgerRestored) or all(each.text != own.text for each in notes):
                raise
    if (agreed := agreed_checkpoint(client, sources, own)) and agreed.text != own.text:
        raise LedgerForked(known, agreed.encode())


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
    client: Client, backup: Backup, writer: BackupWriter, sources: Sources, quorum: int | None
) -> Note:
    """Collects a quorum of node signatures on the checkpoint of the copied log.

    Raises:
        BackupError: Too few nodes signed it.
    """
    genesis, membership, tree = backup.genesis, writer.membership, writer.tree
    needed = membership.majority if quorum is None else quorum
    text = Checkpoint(checkpoints.origin_of(genesis), tree.size, tree.root()).encode()
    found, cosigners, others = Note(text, ()), 0, 0
    # After a restore, one source could pass on the signatures of old nodes.
    unconfirmed = sources.needed if sources.decisions else 0
    for note in client.proofs.notes(tree.size, endpoints=sources.endpoints):
        if note.text != text:
            others += 1
            continue
        unconfirmed -= 1
        own = checkpoints.without_strangers(note, genesis, membership)
        with suppress(ProofError):
            checkpoints.check(own, genesis, membership)
            found = found.with_signatures(own.signatures)
            cosigners = len(checkpoints.check(found, genesis, membership).cosigners)
        if cosigners >= needed and unconfirmed <= 0:
            return found
    why = (f"; {others} signed a different log") if others else ""
    if cosigners >= needed:
        raise BackupError(f"fewer than {sources.needed} restored nodes have this log{why}")
    raise BackupError(f"only {cosigners} nodes signed this log, but {needed} are required{why}")
